//! Calls about the configuration and the certificates of the ingress. They need cluster version 5.

use http::Method;

use super::{Client, ReadOptions, error::CallError, segment};
use crate::cluster::{HostCertificate, IngressConfig};

const CONFIG: &str = "/cluster/v1/ingress/config";
const CERTIFICATES: &str = "/cluster/v1/ingress/certificates";

impl Client {
    /// Reads the configuration; `None` while the ingress is disabled.
    pub async fn ingress_config(&self) -> Result<Option<IngressConfig>, CallError> {
        self.read_json(CONFIG.to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Enables the ingress, or replaces its configuration. It starts no proxy.
    pub async fn set_ingress_config(&self, config: &IngressConfig) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::PUT, CONFIG.to_owned()).with_json(config)).await.map(drop)
    }

    /// Disables the ingress. The internal CA stays, and so do certificates until they expire.
    pub async fn delete_ingress_config(&self) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, CONFIG.to_owned())).await.map(drop)
    }

    /// Lists the certificate of each host.
    pub async fn ingress_certificates(&self) -> Result<Vec<HostCertificate>, CallError> {
        self.read_json(CERTIFICATES.to_owned(), Vec::new(), ReadOptions::default()).await
    }

    /// Ends the back-off of a host. The status is 404 if the ingress does not serve it.
    pub async fn retry_certificate(&self, host: &str) -> Result<(), CallError> {
        let path = format!("{CERTIFICATES}/{}/retry", segment(host)?);
        self.call(&self.idempotent_write(Method::POST, path)).await.map(drop)
    }

    /// Reads the certificate of the internal CA, in PEM. The status is 404 if the ingress was never enabled.
    pub async fn ingress_ca(&self) -> Result<String, CallError> {
        self.read_json("/cluster/v1/ingress/ca".to_owned(), Vec::new(), ReadOptions::default()).await
    }
}
