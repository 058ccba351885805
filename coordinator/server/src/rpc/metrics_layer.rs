//! A tower middleware that records RPC metrics. It wraps the authentication layer, so rejected RPCs are counted
//! too. It only reads the request path and the response headers.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use tonic::codegen::{Service, http};
use tonic::{Code, Status};

use crate::observe::metrics::{Method, Metrics};

#[derive(Debug, Clone)]
pub struct Counted<S> {
    pub inner: S,
    pub metrics: Metrics,
}

impl<S, B, R> Service<http::Request<B>> for Counted<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let (method, began) = (method(request.uri().path()), Instant::now());
        let (response, metrics) = (self.inner.call(request), self.metrics.clone());
        Box::pin(async move {
            let response = response.await?;
            // A rejected RPC has its status code in the headers. A stream that has just started has no status
            // yet.
            let rejected = Status::from_header_map(response.headers());
            let code = rejected.map_or(Code::Ok, |status| status.code());
            metrics.record_rpc(method, code, began.elapsed().as_secs_f64());
            Ok(response)
        })
    }
}

/// Maps a request path to a method label. Clients can request any path, so unknown paths share one label.
fn method(path: &str) -> Method {
    let called = path.strip_prefix("/trainer.v1.Trainer/");
    let known = Method::ALL
        .iter()
        .find(|method| called == Some(method.label()));
    known.copied().unwrap_or(Method::Other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_is_one_of_a_closed_set_of_methods() {
        assert_eq!(method("/trainer.v1.Trainer/Session"), Method::Session);
        assert_eq!(method("/trainer.v1.Trainer/Upload"), Method::Upload);
        for path in ["", "/", "/trainer.v1.Trainer/", "/x/Session", "/Session/1"] {
            assert_eq!(method(path), Method::Other, "{path}");
        }
    }
}
