//! Sizes and themes of pages, pictures of them, and a slow phone.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::json;

use super::{Browser, Page};

/// The height of the longest picture, in pixels.
const PICTURE_HEIGHT_MAX: f64 = 5_000.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Phone,
    Desktop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Theme {
    Light,
    Dark,
}

impl Size {
    /// In pixels.
    pub(crate) fn width(self) -> u32 {
        match self {
            Self::Phone => 390,
            Self::Desktop => 1_440,
        }
    }

    fn height(self) -> u32 {
        match self {
            Self::Phone => 844,
            Self::Desktop => 900,
        }
    }
}

impl Theme {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }
}

impl Browser {
    pub(crate) async fn resize(&mut self, page: &Page, size: Size) {
        let metrics = json!({
            "width": size.width(), "height": size.height(), "deviceScaleFactor": 1,
            "mobile": size == Size::Phone,
        });
        self.on(page, "Emulation.setDeviceMetricsOverride", metrics).await;
    }

    /// Changes the theme of the system.
    pub(crate) async fn use_theme(&mut self, page: &Page, theme: Theme) {
        let features = json!([{ "name": "prefers-color-scheme", "value": theme.name() }]);
        self.on(page, "Emulation.setEmulatedMedia", json!({ "features": features })).await;
    }

    /// A picture of the page as PNG, from its top to its end. While a dialog is open, it shows only the
    /// window, because the dialog is in the middle of the window.
    pub(crate) async fn picture(&mut self, page: &Page) -> Vec<u8> {
        let mut options = json!({ "format": "png" });
        if self.run(page, "!document.querySelector('dialog[open]')").await == true {
            let metrics = self.on(page, "Page.getLayoutMetrics", json!({})).await;
            let size = &metrics["cssContentSize"];
            let height = size["height"].as_f64().expect("a page has a height").clamp(1.0, PICTURE_HEIGHT_MAX);
            options["clip"] = json!({ "x": 0, "y": 0, "width": size["width"], "height": height, "scale": 1 });
            options["captureBeyondViewport"] = true.into();
        }
        let taken = self.on(page, "Page.captureScreenshot", options).await;
        BASE64_STANDARD.decode(taken["data"].as_str().expect("a picture has data")).unwrap()
    }

    /// Makes the page as slow as on a slow phone: 1.6 Mbit/s, 150 ms until each response, and a processor with
    /// a quarter of the speed of this one.
    pub(crate) async fn slow_down(&mut self, page: &Page) {
        self.on(page, "Network.enable", json!({})).await;
        // In bytes per second.
        let network = json!({
            "offline": false, "latency": 150, "downloadThroughput": 200_000, "uploadThroughput": 94_000,
        });
        self.on(page, "Network.emulateNetworkConditions", network).await;
        self.on(page, "Emulation.setCPUThrottlingRate", json!({ "rate": 4 })).await;
    }

    /// Makes each later page set `shownAfter` once it shows an element that `selector` finds: to the
    /// milliseconds since the page began to load.
    pub(crate) async fn time_until(&mut self, page: &Page, selector: &str) {
        let selector = json!(selector);
        let script = format!(
            "(function look() {{
              const note = () => setTimeout(() => (window.shownAfter = performance.now()));
              requestAnimationFrame(document.querySelector({selector}) ? note : look);
            }})()"
        );
        self.on(page, "Page.addScriptToEvaluateOnNewDocument", json!({ "source": script })).await;
    }
}
