//! Calls about LRPs, their instances, and domains.

use http::{HeaderName, HeaderValue, Method, header};

use super::super::{
    Client, ReadOptions,
    call::{HttpRequest, HttpResponse, Repeat},
    error::CallError,
    segment,
};
use crate::receptor::{ActualLrp, DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate};

/// Lists fields of the manifest that the cells do not enforce.
const NOT_ENFORCED: HeaderName = HeaderName::from_static("x-capstan-not-enforced");

impl Client {
    /// Creates an LRP. Returns the names of fields that are stored, but not enforced. If the guid is taken,
    /// the status is 409.
    pub async fn desire_lrp(&self, create: &DesiredLrpCreate) -> Result<Vec<String>, CallError> {
        let call = self.idempotent_write(Method::POST, "/v1/desired_lrps".to_owned()).with_json(create);
        Ok(not_enforced(&self.call(&call).await?))
    }

    /// Lists the LRPs of one domain, or all.
    pub async fn desired_lrps(&self, domain: Option<&str>) -> Result<Vec<DesiredLrp>, CallError> {
        self.list("/v1/desired_lrps".to_owned(), domain).await
    }

    /// Reads an LRP. The status is 404 if there is none.
    pub async fn desired_lrp(&self, guid: &str) -> Result<DesiredLrp, CallError> {
        self.read_json(desired_path(guid)?, Vec::new(), ReadOptions::default()).await
    }

    /// Changes the fields that the update has.
    pub async fn update_lrp(&self, guid: &str, update: &DesiredLrpUpdate) -> Result<(), CallError> {
        let call = self.idempotent_write(Method::PUT, desired_path(guid)?).with_json(update);
        self.call(&call).await.map(drop)
    }

    /// As [`Self::update_lrp`], but the status is 412 if the LRP has changed since it was read.
    pub async fn update_unchanged_lrp(
        &self,
        read: &DesiredLrp,
        update: &DesiredLrpUpdate,
    ) -> Result<(), CallError> {
        let mut call =
            self.idempotent_write(Method::PUT, desired_path(&read.manifest.process_guid)?).with_json(update);
        let tag = format!("\"{}/{}\"", read.modification_tag.epoch, read.modification_tag.index);
        call.headers.insert(
            header::IF_MATCH,
            HeaderValue::try_from(&tag).map_err(|_| CallError::InvalidName { name: tag })?,
        );
        self.call(&call).await.map(drop)
    }

    /// Removes an LRP. Its instances stop in the background.
    pub async fn remove_lrp(&self, guid: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, desired_path(guid)?)).await.map(drop)
    }

    /// Lists the instances of one domain, or all: one for each index.
    pub async fn actual_lrps(&self, domain: Option<&str>) -> Result<Vec<ActualLrp>, CallError> {
        self.list("/v1/actual_lrps".to_owned(), domain).await
    }

    /// Lists the instances of one LRP by index. An unknown LRP has none.
    pub async fn instances_of(&self, guid: &str) -> Result<Vec<ActualLrp>, CallError> {
        self.list(actual_path(guid)?, None).await
    }

    /// Stops one instance; another takes its place. The status is 404 if there is none.
    pub async fn kill_instance(&self, guid: &str, index: u32) -> Result<(), CallError> {
        let path = format!("{}/index/{index}", actual_path(guid)?);
        self.call(&self.idempotent_write(Method::DELETE, path)).await.map(drop)
    }

    /// Lists the fresh domains.
    pub async fn domains(&self) -> Result<Vec<String>, CallError> {
        self.list("/v1/domains".to_owned(), None).await
    }

    /// Makes a domain fresh for some seconds, or for ever.
    pub async fn upsert_domain(&self, domain: &str, ttl_secs: Option<u64>) -> Result<(), CallError> {
        let path = format!("/v1/domains/{}", segment(domain)?);
        let mut call = HttpRequest::new(Method::PUT, path, Repeat::Harmless);
        if let Some(secs) = ttl_secs {
            let value =
                HeaderValue::try_from(format!("max-age={secs}")).expect("a number is legal in a header");
            call.headers.insert(header::CACHE_CONTROL, value);
        }
        self.call(&call).await.map(drop)
    }

    /// Reads a list, filtered by `domain` if one is given. Null counts as an empty list, because Diego sends that.
    pub(super) async fn list<T: serde::de::DeserializeOwned>(
        &self,
        path: String,
        domain: Option<&str>,
    ) -> Result<Vec<T>, CallError> {
        let query = domain.map(|domain| ("domain", domain.to_owned())).into_iter().collect();
        let found: Option<Vec<T>> = self.read_json(path, query, ReadOptions::default()).await?;
        Ok(found.unwrap_or_default())
    }
}

/// The fields of a manifest that the cells do not enforce.
pub(in crate::http) fn not_enforced(response: &HttpResponse) -> Vec<String> {
    let names = response.header(&NOT_ENFORCED).unwrap_or_default();
    names.split(", ").filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn desired_path(guid: &str) -> Result<String, CallError> {
    Ok(format!("/v1/desired_lrps/{}", segment(guid)?))
}

fn actual_path(guid: &str) -> Result<String, CallError> {
    Ok(format!("/v1/actual_lrps/{}", segment(guid)?))
}
