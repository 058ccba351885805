//! Chooses the proxy for a URL, and the authorities to trust, from the environment variables that curl and Python's
//! clients read.

use std::net::IpAddr;

use ureq::Proxy;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// The variables for `https://` URLs, by precedence. A machine that names only an HTTP proxy rarely has
/// another way out.
const FOR_HTTPS: &[&str] = &[
    "https_proxy",
    "HTTPS_PROXY",
    "all_proxy",
    "ALL_PROXY",
    "http_proxy",
    "HTTP_PROXY",
];
const FOR_HTTP: &[&str] = &["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];

/// A proxy variable that is set. Its value may hold a password, so messages show only its name.
#[derive(Clone)]
pub struct ProxyVariable {
    pub name: &'static str,
    value: String,
}

impl ProxyVariable {
    /// Returns the proxy, or the message for a value that is not the URL of one.
    pub fn parse(&self) -> Result<Proxy, String> {
        Proxy::new(self.value.trim()).and_then(tunnelling).map_err(|_| {
            format!(
                "{} is not the URL of a proxy; write it as http://HOST:PORT or socks5h://HOST:PORT",
                self.name
            )
        })
    }
}

/// Sends plain HTTP through a tunnel too. Otherwise a refusal by the proxy would look like one by the server.
fn tunnelling(proxy: Proxy) -> Result<Proxy, ureq::Error> {
    let mut builder = Proxy::builder(proxy.protocol())
        .host(proxy.host())
        .port(proxy.port());
    if let Some(name) = proxy.username() {
        builder = builder.username(name);
    }
    if let Some(password) = proxy.password() {
        builder = builder.password(password);
    }
    builder.force_tunnel(true).build()
}

#[derive(Default)]
pub struct Proxies {
    https: Option<ProxyVariable>,
    http: Option<ProxyVariable>,
    no_proxy: String,
}

impl Proxies {
    pub fn from_environment(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&'static str]| {
            names.iter().find_map(|&name| {
                let value = variable(name).filter(|value| !value.trim().is_empty())?;
                Some(ProxyVariable { name, value })
            })
        };
        let no_proxy = first(&["no_proxy", "NO_PROXY"]);
        Self {
            https: first(FOR_HTTPS),
            http: first(FOR_HTTP),
            no_proxy: no_proxy.map(|set| set.value).unwrap_or_default(),
        }
    }

    /// Returns the variable that names the proxy for `url`, or `None` for a direct connection.
    pub fn choose(&self, url: &str) -> Option<&ProxyVariable> {
        let url: Uri = url.parse().ok()?;
        let (proxy, port) = match url.scheme_str()? {
            "https" => (&self.https, 443),
            _ => (&self.http, 80),
        };
        let (host, port) = (url.host()?.to_lowercase(), url.port_u16().unwrap_or(port));
        let mut entries = self.no_proxy.split([',', ' ']);
        let direct = entries.any(|entry| covers(&entry.to_lowercase(), &host, port));
        proxy.as_ref().filter(|_| !direct)
    }
}

/// Whether an entry of `no_proxy` covers a host. An entry is a domain with its subdomains or an IP address,
/// either with an optional port, a network such as `10.0.0.0/8`, or a prefix that ends in `*` or `.`.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    if let Some(prefix) = entry.strip_suffix('*') {
        return host.starts_with(prefix);
    }
    if entry.ends_with('.') {
        return format!("{host}.").starts_with(entry);
    }
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let (network, bits) = entry.split_once('/').unwrap_or((entry, "128"));
    if let (Some(network), Some(host), Ok(bits)) = (address(network), address(host), bits.parse()) {
        return match (network, host) {
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                (a.to_bits() ^ b.to_bits()).leading_zeros() >= u32::min(bits, 32)
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= bits,
            _ => false,
        };
    }
    let domain = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
    let domain = domain.trim_start_matches(['*', '.']);
    !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

/// Trusts the system's authorities, and those in the PEM file `bundle`. If there are none, as in a minimal
/// container, it trusts Mozilla's.
pub fn tls_config(bundle: Option<&str>) -> TlsConfig {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    trusted
        .extend(rustls_native_certs::load_certs_from_paths(bundle.map(AsRef::as_ref), None).certs);
    let owned = trusted
        .iter()
        .map(|der| Certificate::from_der(der).to_owned());
    let roots = match trusted.is_empty() {
        true => RootCerts::WebPki,
        false => owned.into(),
    };
    TlsConfig::builder().root_certs(roots).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(set: &[(&str, &str)], url: &str) -> Option<&'static str> {
        let proxies = Proxies::from_environment(|name| {
            let found = set.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).to_owned())
        });
        proxies.choose(url).map(|variable| variable.name)
    }

    #[test]
    fn the_proxy_of_the_scheme_wins_over_the_general_one() {
        let set = [
            ("https_proxy", ""),
            ("HTTPS_PROXY", "http://a"),
            ("all_proxy", "socks5://b"),
            ("http_proxy", "http://c"),
        ];
        assert_eq!(chosen(&set, "https://host/file"), Some("HTTPS_PROXY"));
        assert_eq!(chosen(&set, "http://host/file"), Some("http_proxy"));
        assert_eq!(chosen(&set[2..], "https://host/file"), Some("all_proxy"));
        assert_eq!(chosen(&set[3..], "https://host/file"), Some("http_proxy"));
        assert_eq!(chosen(&set[..2], "http://host/file"), None);
    }

    #[test]
    fn no_proxy_names_domains_addresses_and_networks() {
        for (list, host, direct) in [
            ("*", "hub.example", true),
            ("a, Corp.example", "hub.corp.example", true),
            (".corp.example", "corp.example", true),
            ("*.corp.example", "hub.corp.example", true),
            ("corp.example,", "notcorp.example", false),
            ("hub:8443", "hub:8443", true),
            ("hub:8443", "hub", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.2", false),
            ("10.1.*", "10.1.2.3", true),
            ("::1", "[::1]:8443", true),
        ] {
            let set = [("https_proxy", "http://a"), ("NO_PROXY", list)];
            let proxy = chosen(&set, &format!("https://{host}/file"));
            assert_eq!(proxy.is_none(), direct, "{host} with {list}");
        }
    }

    #[test]
    fn a_tunnel_keeps_each_part_of_the_proxy() {
        for value in [
            "hub",
            "https://a%40b:c%2F@hub:1",
            "socks5h://[::1]",
            "socks5://a@hub",
        ] {
            let variable = ProxyVariable {
                name: "http_proxy",
                value: value.to_owned(),
            };
            let [given, used] = [Proxy::new(value).unwrap(), variable.parse().unwrap()];
            assert!(used.force_tunnel());
            assert_eq!(
                (used.protocol(), used.host(), used.port()),
                (given.protocol(), given.host(), given.port())
            );
            assert_eq!(
                (used.username(), used.password()),
                (given.username(), given.password())
            );
        }
    }
}
