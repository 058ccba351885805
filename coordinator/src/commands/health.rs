//! `coordinator health`: requests `/healthz` or `/readyz` once, prints one line and exits with 0 or 1. It
//! serves as the health probe of container images, which have no HTTP client.

use std::process::ExitCode;
use std::time::Duration;

use coordinator_config::METRICS_LISTEN;

const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, clap::Args)]
pub struct HealthArgs {
    /// Base URL of the coordinator's HTTP server (its --metrics-listen address)
    #[arg(long, default_value_t = format!("http://{METRICS_LISTEN}"))]
    pub url: String,

    /// Probe /readyz, which fails while the run waits for workers, instead of /healthz
    #[arg(long)]
    pub ready: bool,
}

impl HealthArgs {
    pub fn run(&self) -> ExitCode {
        let state = if self.ready { "ready" } else { "healthy" };
        match self.check() {
            Ok(()) => {
                println!("{} is {state}", self.url);
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("{} is not {state}: {error}", self.url);
                ExitCode::FAILURE
            }
        }
    }

    fn check(&self) -> Result<(), ureq::Error> {
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            // Bypass any proxy, because the coordinator is on this machine.
            .proxy(None)
            .build()
            .new_agent();
        let path = if self.ready { "readyz" } else { "healthz" };
        let url = format!("{}/{path}", self.url.trim_end_matches('/'));
        agent.get(url).call().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_status_200_is_healthy_or_ready() {
        let good = |ready, status: &'static str| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            let server = std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 1024];
                let length = stream.read(&mut request).unwrap();
                write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").unwrap();
                String::from_utf8_lossy(&request[..length]).into_owned()
            });
            let good = HealthArgs { url, ready }.check().is_ok();
            let path = if ready { "readyz" } else { "healthz" };
            let request = server.join().unwrap();
            assert!(request.starts_with(&format!("GET /{path} ")), "{request}");
            good
        };
        for ready in [false, true] {
            assert!(good(ready, "200 OK") && !good(ready, "503 Busy"));
        }
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", free.local_addr().unwrap());
        drop(free);
        assert!(HealthArgs { url, ready: false }.check().is_err());
    }
}
