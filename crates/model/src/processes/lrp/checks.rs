//! The checks of Diego's `check_definition`, with the defaults of its executor.

use std::time::Duration;

use capstan_types::PortCheck;

/// The most checks of one LRP.
pub const CHECKS_MAX: usize = 16;
/// The source of their output, unless the definition names one.
pub const LOG_SOURCE: &str = "HEALTH";
const TIMEOUT: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(30);
/// Longer times would overflow a clock.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 3_600);

/// One check of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortCall {
    pub port: u16,
    /// Where a GET request has to get the status 200. Without it, a connection suffices.
    pub path: Option<String>,
    pub timeout: Duration,
    /// Between two checks of a healthy instance.
    pub interval: Duration,
}

impl PortCall {
    /// Converts a check of Diego's API, and fills in the defaults for times of zero. `None` unless the check is either
    /// a TCP check or an HTTP check.
    pub fn of(check: &PortCheck) -> Option<Self> {
        let (port, path, timeout_ms, interval_ms) = match (&check.tcp_check, &check.http_check) {
            (Some(tcp), None) => (tcp.port, None, tcp.connect_timeout_ms, tcp.interval_ms),
            (None, Some(http)) => {
                let path = format!("/{}", http.path.strip_prefix('/').unwrap_or(&http.path));
                (http.port, Some(path), http.request_timeout_ms, http.interval_ms)
            }
            _ => return None,
        };
        let millis_or =
            |millis, default| if millis == 0 { default } else { Duration::from_millis(millis).min(LONGEST) };
        Some(Self {
            port,
            path,
            timeout: millis_or(timeout_ms, TIMEOUT),
            interval: millis_or(interval_ms, INTERVAL),
        })
    }
}
