//! Templates of configuration files for proxies.

use std::fs;

use capstan_client::cluster::Endpoint;
use capstan_formats::text_file;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use serde::Serialize;

use crate::failure::{Exit, Failure};

const NGINX: &str = "\
# Written by capstan endpoints.
upstream {{ name }} {
    {% for endpoint in endpoints %}
    server {{ endpoint.authority }};
    {% else %}
    # There is no healthy instance, but nginx needs a server.
    server 127.0.0.1 down;
    {% endfor %}
}
";

const HAPROXY: &str = "\
# Written by capstan endpoints.
backend {{ name }}
    {% for endpoint in endpoints %}
    server {{ endpoint.process_guid }}-{{ endpoint.instance }} {{ endpoint.authority }} check
    {% endfor %}
";

/// A template that renders a list of endpoints, such as the configuration of a proxy.
pub(super) struct Template {
    /// For messages.
    name: String,
    text: String,
}

/// The names that a template can use.
#[derive(Serialize)]
struct Names<'a> {
    name: &'a str,
    endpoints: Vec<EndpointView<'a>>,
}

#[derive(Serialize)]
struct EndpointView<'a> {
    #[serde(flatten)]
    endpoint: &'a Endpoint,
    authority: String,
}

impl Template {
    /// Finds a template that comes with this binary, or reads a file.
    pub(super) fn read(name: &str) -> Result<Self, Failure> {
        let text = match name {
            "nginx" => NGINX.to_owned(),
            "haproxy" => HAPROXY.to_owned(),
            path => fs::read(path)
                .map_err(|error| error.to_string())
                .and_then(|bytes| text_file::decode(&bytes).map_err(|error| error.to_string()))
                .map_err(|error| {
                    let next = "use nginx, haproxy or the path of a file";
                    Failure::new(Exit::Usage, format!("cannot read the template {path}: {error}"), next)
                })?,
        };
        Ok(Self { name: name.to_owned(), text })
    }

    pub(super) fn fill(&self, name: &str, endpoints: &[Endpoint]) -> Result<String, Failure> {
        let mut templates = Environment::new();
        // With these settings, a line that has only a tag adds no line to the text.
        templates.set_trim_blocks(true);
        templates.set_lstrip_blocks(true);
        templates.set_keep_trailing_newline(true);
        templates.set_undefined_behavior(UndefinedBehavior::Strict);
        // The name of a file could otherwise turn on escapes for HTML.
        templates.set_auto_escape_callback(|_| AutoEscape::None);
        let endpoints = endpoints.iter();
        let endpoints = endpoints.map(|endpoint| EndpointView { endpoint, authority: endpoint.authority() });
        let names = Names { name, endpoints: endpoints.collect() };
        templates.render_named_str(&self.name, &self.text, names).map_err(|error| {
            let next = "docs/guides/endpoints.md has the names that a template can use";
            Failure::new(Exit::Usage, format!("cannot fill in the template: {error}"), next)
        })
    }
}
