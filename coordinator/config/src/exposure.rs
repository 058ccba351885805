//! The security policy of the coordinator's TCP listener, as pure functions. It opens no file and no socket.

use std::net::SocketAddr;

use crate::RunConfig;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Whether certificates are configured, so that the listener uses mutual TLS.
    pub tls: bool,
    pub token_file: bool,
    pub spawns: bool,
    /// Whether `--insecure` lets any process that reaches the listener join.
    pub insecure: bool,
}

/// What a listener does with the gRPC calls of a connection that has not proved a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallPolicy {
    /// No token is required: every call that reaches the listener is admitted.
    Allow,
    /// The token in `--token-file` is required.
    RequireToken,
    /// The token that is generated for the coordinator's user is required.
    RequireGeneratedToken,
    Deny,
}

impl Policy {
    pub fn of(config: &RunConfig) -> Self {
        Self {
            tls: config.tls_files().is_some(),
            token_file: config.token_file.is_some(),
            spawns: !config.no_spawn,
            insecure: config.insecure,
        }
    }

    /// Whether the coordinator may listen on `listen`: the address is loopback, TLS or a token protects it,
    /// or the user passed `--insecure`.
    pub fn allows(self, listen: SocketAddr) -> bool {
        is_loopback(listen) || self.tls || self.token_file || self.insecure
    }

    /// Returns the authentication required of calls over TCP. A configured token is required even with TLS.
    /// Without a token, TLS or `--insecure`, a run that starts its own workers, which connect through the Unix
    /// socket, denies all TCP calls, and any other run admits only its user's workers.
    pub fn calls_over_tcp(self) -> CallPolicy {
        if self.token_file {
            CallPolicy::RequireToken
        } else if self.tls || self.insecure {
            CallPolicy::Allow
        } else if self.spawns {
            CallPolicy::Deny
        } else {
            CallPolicy::RequireGeneratedToken
        }
    }

    pub fn warning(self, listen: SocketAddr) -> Option<String> {
        (self.insecure && !self.tls && !self.token_file)
            .then(|| format!("--insecure: every process that reaches {listen} can join this run"))
    }
}

/// Whether `address` is a loopback address, including an IPv4-mapped IPv6 one.
fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a policy from its fields in order: tls, token file, spawns, insecure.
    fn policy([tls, token_file, spawns, insecure]: [bool; 4]) -> Policy {
        Policy {
            tls,
            token_file,
            spawns,
            insecure,
        }
    }

    #[test]
    fn other_machines_need_a_certificate_a_token_or_insecure() {
        let loopback = [
            "127.0.0.1:0",
            "127.8.9.1:7000",
            "[::1]:7000",
            "[::ffff:127.0.0.1]:7000",
        ];
        let elsewhere = [
            "0.0.0.0:7000",
            "[::]:7000",
            "[::ffff:10.0.0.1]:7000",
            "192.168.0.1:7000",
        ];
        for (facts, protected) in [
            ([false, false, false, false], false),
            ([false, false, true, false], false),
            ([true, false, false, false], true),
            ([false, true, false, false], true),
            ([false, false, false, true], true),
        ] {
            let policy = policy(facts);
            for listen in loopback.map(|listen| listen.parse().unwrap()) {
                assert!(policy.allows(listen));
                assert_eq!(policy.warning(listen).is_some(), policy.insecure);
            }
            for listen in elsewhere.map(|listen| listen.parse().unwrap()) {
                assert_eq!(policy.allows(listen), protected, "{policy:?} {listen}");
                assert_eq!(policy.warning(listen).is_some(), policy.insecure);
            }
        }
    }

    #[test]
    fn calls_over_tcp_need_a_token_or_are_denied_where_nothing_else_protects_the_run() {
        use CallPolicy::{Allow, Deny, RequireGeneratedToken, RequireToken};
        for (facts, expected) in [
            ([false, false, false, false], RequireGeneratedToken),
            ([false, false, false, true], Allow),
            ([false, false, true, false], Deny),
            ([false, false, true, true], Allow),
            ([false, true, false, false], RequireToken),
            ([false, true, true, true], RequireToken),
            ([true, false, false, false], Allow),
            ([true, false, true, false], Allow),
            ([true, true, true, false], RequireToken),
            ([true, true, false, true], RequireToken),
        ] {
            assert_eq!(policy(facts).calls_over_tcp(), expected, "{facts:?}");
        }
    }
}
