//! Calls OpenID providers for the API.

use std::{io, sync::Arc, time::Duration};

use capstan_api::ports::{ProviderCalls, ProviderResponse};
use capstan_container::http_client;
use futures::future::BoxFuture;
use tokio::{sync::Semaphore, task::spawn_blocking};
use ureq::{
    Agent,
    http::{
        Request,
        header::{AUTHORIZATION, CONTENT_TYPE},
    },
};

/// Short enough that a client gets the reason before its own timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// A code works only once, so a client waits longer for its redemption.
const POST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;
/// Anybody can make a server redeem a code, and each call takes a thread.
const POSTS_MAX: usize = 8;

/// The HTTP client for calls to OpenID Connect providers, with a limit on concurrent POST requests.
pub(crate) struct HttpProviders(Arc<Semaphore>);

impl Default for HttpProviders {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(POSTS_MAX)))
    }
}

impl ProviderCalls for HttpProviders {
    fn call(
        &self,
        url: &str,
        ca: &str,
        authorization: Option<String>,
        form: Option<String>,
    ) -> BoxFuture<'static, ProviderResponse> {
        let posts = Arc::clone(&self.0);
        let url = url.to_owned();
        let ca = ca.to_owned();
        Box::pin(async move {
            let is_post = form.is_some();
            // Concurrent POSTs are limited, because anybody can make a server redeem a code, and each call takes a
            // thread.
            let permit = if is_post { posts.acquire_owned().await.ok() } else { None };
            let called = spawn_blocking(move || {
                let _permit = permit;
                call(&url, &ca, authorization, form).map_err(io::Error::other)
            });
            called.await.unwrap_or_else(|error| Err(io::Error::other(error)))
        })
    }
}

/// Sends a GET request, or a POST request with the `form`. Returns the status and the body of the response. Blocks.
fn call(
    url: &str,
    ca: &str,
    authorization: Option<String>,
    form: Option<String>,
) -> Result<(u16, Vec<u8>), ureq::Error> {
    let time_max = if form.is_some() { POST_TIMEOUT } else { CALL_TIMEOUT };
    let config = http_client::trusting(ca).timeout_global(Some(time_max)).max_redirects(0);
    let config = if capstan_client::is_on_this_machine(&origin(url)) { config.proxy(None) } else { config };
    let agent = Agent::new_with_config(config.build());

    let mut request = Request::builder().uri(url);
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let mut response = match form {
        Some(form) => agent.run(
            request.method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)?,
        )?,
        None => agent.run(request.body(())?)?,
    };
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
    Ok((response.status().as_u16(), body))
}

/// The `scheme://host:port` of a URL.
fn origin(url: &str) -> String {
    url.split('/').take(3).collect::<Vec<_>>().join("/")
}
