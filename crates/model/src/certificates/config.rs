//! The stored configuration of the ingress.

use capstan_types::cluster::IngressConfig;
use serde::{Deserialize, Serialize};

use crate::ingress::routes::is_host_name;

/// No public CA signs names in these.
const INTERNAL_DOMAINS: [&str; 10] =
    ["internal", "localhost", "local", "lan", "home", "corp", "home.arpa", "test", "example", "invalid"];

/// [`IngressConfig`] describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    pub email: String,
    pub acme_directory: String,
    pub acme_ca: String,
    pub internal_domains: Vec<String>,
    pub acme_domains: Vec<String>,
    pub http_port: u16,
    pub https_port: u16,
}

impl Config {
    /// Whether the internal CA signs for a host. The longest configured domain decides.
    pub fn is_internal(&self, host: &str) -> bool {
        let covers = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let longest =
            |domains: &[String]| domains.iter().filter(|domain| covers(domain)).map(String::len).max();
        match (longest(&self.internal_domains), longest(&self.acme_domains)) {
            (None, None) => !host.contains('.') || INTERNAL_DOMAINS.into_iter().any(covers),
            (internal, acme) => internal > acme,
        }
    }
}

impl TryFrom<IngressConfig> for Config {
    type Error = String;

    fn try_from(given: IngressConfig) -> Result<Self, String> {
        let internal_domains = domains("internal_domains", &given.internal_domains)?;
        let acme_domains = domains("acme_domains", &given.acme_domains)?;
        if let Some(both) = acme_domains.iter().find(|domain| internal_domains.contains(domain)) {
            return Err(format!("{both} is in both internal_domains and acme_domains: remove one"));
        }
        let IngressConfig { email, acme_directory, acme_ca, http_port, https_port, .. } = given;
        let is_address = email.split_once('@').is_some_and(|(user, domain)| {
            !user.is_empty()
                && user.bytes().all(|byte| byte.is_ascii_graphic())
                && is_host_name(&domain.to_ascii_lowercase())
        });
        if !is_address && !email.is_empty() {
            return Err(format!("email: {email:?} is not one address, such as ops@example.com"));
        }
        if http_port == 0 || https_port == 0 || http_port == https_port {
            return Err("http_port and https_port must be two different ports from 1 to 65535".to_owned());
        }
        Ok(Self { email, acme_directory, acme_ca, internal_domains, acme_domains, http_port, https_port })
    }
}

impl From<Config> for IngressConfig {
    fn from(config: Config) -> Self {
        let mut shown = Self::default();
        (shown.email, shown.acme_directory, shown.acme_ca) =
            (config.email, config.acme_directory, config.acme_ca);
        (shown.internal_domains, shown.acme_domains) = (config.internal_domains, config.acme_domains);
        (shown.http_port, shown.https_port) = (config.http_port, config.https_port);
        shown
    }
}

fn domains(field: &str, given: &[String]) -> Result<Vec<String>, String> {
    let read = |text: &String| {
        let domain = text.trim_matches('.').to_ascii_lowercase();
        if is_host_name(&format!("a.{domain}")) {
            Ok(domain)
        } else {
            Err(format!("{field}: {text:?} is not a domain, such as corp.example.com"))
        }
    };
    given.iter().map(read).collect()
}
