//! The requests of MLflow's REST API, with the credentials in MLflow's environment variables.

use std::time::Duration;

use data_encoding::BASE64;
use proxies::Proxies;
use serde_json::Value;
use ureq::http::Response;
use ureq::{Agent, AsSendBody, Body, RequestBuilder};

/// The longest silence of the server, and the longest request without a file.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The most characters of a server's message that are shown.
const MESSAGE_LENGTH: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// `code` is MLflow's, such as `RESOURCE_DOES_NOT_EXIST`.
    #[error("{message}")]
    Refused { code: String, message: String },
}

pub(super) struct Client {
    agent: Agent,
    pub(super) server: String,
    /// The value of the header `Authorization`.
    authorization: Option<String>,
    workspace: Option<String>,
    /// Whether the environment has credentials that may be meant for another server.
    withholds_credentials: bool,
}

impl Client {
    /// The credentials go only to a server that the user has named. That of a settings file may be somebody else's.
    pub(super) fn new(
        server: &str,
        is_named: bool,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let server = server.trim_end_matches('/').to_owned();
        let proxies = Proxies::from_environment(&variable);
        let proxy = proxies
            .choose(&server)
            .map(|proxy| proxy.parse())
            .transpose()?;
        let agent = Agent::config_builder()
            .tls_config(proxies::tls_config(
                variable("MLFLOW_TRACKING_SERVER_CERT_PATH").as_deref(),
            ))
            .proxy(proxy)
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(TIMEOUT))
            .timeout_recv_response(Some(TIMEOUT))
            .timeout_recv_body(Some(TIMEOUT));
        let login = variable("MLFLOW_TRACKING_USERNAME").zip(variable("MLFLOW_TRACKING_PASSWORD"));
        let basic = login.map(|(user, password)| {
            format!(
                "Basic {}",
                BASE64.encode(format!("{user}:{password}").as_bytes())
            )
        });
        let given = basic
            .or(variable("MLFLOW_TRACKING_TOKEN").map(|token| format!("Bearer {}", token.trim())));
        let is_trusted = is_named
            || variable("MLFLOW_TRACKING_URI")
                .is_some_and(|uri| uri.trim_end_matches('/') == server);
        Ok(Self {
            agent: agent.build().new_agent(),
            server,
            workspace: variable("MLFLOW_WORKSPACE"),
            withholds_credentials: given.is_some() && !is_trusted,
            authorization: given.filter(|_| is_trusted),
        })
    }

    pub(super) fn get(&self, method: &str, query: &[(&str, &str)]) -> Result<Value, Error> {
        let request = self
            .agent
            .get(self.url(method))
            .query_pairs(query.iter().copied());
        self.answer(self.authorized(request).call())
    }

    pub(super) fn post(&self, method: &str, body: &Value) -> Result<Value, Error> {
        let request = self
            .agent
            .post(self.url(method))
            .content_type("application/json");
        let request = self
            .authorized(request)
            .config()
            .timeout_send_body(Some(TIMEOUT))
            .build();
        self.answer(request.send(body.to_string()))
    }

    /// Stores the `contents` under `path` in the server's own artifact store.
    pub(super) fn upload(&self, path: &str, contents: impl AsSendBody) -> Result<(), Error> {
        let url = format!("{}/api/2.0/mlflow-artifacts/artifacts/{path}", self.server);
        self.answer(self.authorized(self.agent.put(url)).send(contents))
            .map(drop)
    }

    fn url(&self, method: &str) -> String {
        format!("{}/api/2.0/mlflow/{method}", self.server)
    }

    fn authorized<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        let headers = [
            ("Authorization", &self.authorization),
            ("X-MLFLOW-WORKSPACE", &self.workspace),
        ];
        headers
            .into_iter()
            .fold(request, |request, (name, value)| match value {
                Some(value) => request.header(name, value),
                None => request,
            })
    }

    fn answer(&self, response: Result<Response<Body>, ureq::Error>) -> Result<Value, Error> {
        let unavailable = |error: ureq::Error| {
            match error.to_string() {
            cause if cause.contains("CaUsedAsEndEntity") => Error::Refused {
                code: String::new(),
                message: "the server's certificate is that of an authority; create it with `-addext basicConstraints=CA:FALSE`".to_owned(),
            },
            cause => Error::Unavailable(cause),
        }
        };
        let mut response = response.map_err(unavailable)?;
        let status = response.status().as_u16();
        let body = response.body_mut().read_to_vec().map_err(unavailable)?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = match (status, body["message"].as_str()) {
            (200..300, _) if body.is_object() => return Ok(body),
            // Such an answer may repeat the credentials.
            (401 | 403, _) if self.withholds_credentials => {
                format!(
                    "status {status}; the credentials go only to a server that --mlflow-uri or MLFLOW_TRACKING_URI names"
                )
            }
            (401 | 403, _) => {
                format!("status {status}; check the credentials, and the server's --allowed-hosts")
            }
            (_, Some(message)) => message.chars().take(MESSAGE_LENGTH).collect(),
            (_, None) => format!("status {status}, without an answer of MLflow"),
        };
        Err(match status {
            408 | 429 | 500.. => Error::Unavailable(message),
            _ => Error::Refused {
                code: body["error_code"].as_str().unwrap_or_default().to_owned(),
                message,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_only_to_a_server_that_the_user_has_named() {
        let header = |is_named, variables: &[(&str, &str)]| {
            let variable =
                |name: &str| Some(variables.iter().find(|(own, _)| *own == name)?.1.to_owned());
            Client::new("http://127.0.0.1:1/", is_named, variable)
                .unwrap()
                .authorization
        };
        let token = ("MLFLOW_TRACKING_TOKEN", "secret");
        assert_eq!(header(true, &[token]).unwrap(), "Bearer secret");
        assert_eq!(header(false, &[token]), None);
        assert_eq!(
            header(
                false,
                &[token, ("MLFLOW_TRACKING_URI", "http://127.0.0.1:2")]
            ),
            None
        );
        assert!(
            header(
                false,
                &[token, ("MLFLOW_TRACKING_URI", "http://127.0.0.1:1")]
            )
            .is_some()
        );
        let login = [
            token,
            ("MLFLOW_TRACKING_USERNAME", "a"),
            ("MLFLOW_TRACKING_PASSWORD", "b"),
        ];
        assert_eq!(header(true, &login).unwrap(), "Basic YTpi");
    }
}
