//! Authenticates RPCs by checking the join token, where one is required, before the request body is read. The
//! layer wraps all services, so a new service cannot omit the check.

use std::sync::Arc;

use common::token::{HEADER, Token};
use coordinator_config::exposure::CallPolicy;
use subtle::ConstantTimeEq;
use tonic::service::Interceptor;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Request, Status};

use super::refusals::{Reason, Refusals};
use super::transport::connection::{Caller, Remote};

/// The interceptor that authenticates the RPCs of one run. Clones accept the same token.
#[derive(Debug, Clone)]
pub struct TokenAuth {
    /// The digest of the token in `--token-file`.
    accepted: Option<[u8; 32]>,
    refusals: Arc<Refusals>,
}

impl TokenAuth {
    pub(super) fn new(accepted: Option<[u8; 32]>, refusals: Arc<Refusals>) -> Self {
        Self { accepted, refusals }
    }

    fn check(&self, policy: CallPolicy, header: Option<&[u8]>) -> Result<(), &'static str> {
        match (policy, header) {
            (CallPolicy::Allow, _) => Ok(()),
            (CallPolicy::Deny, _) => Err(
                "this run accepts only the workers that its coordinator starts; to let others join \
                 with a join token, start it with --token-file",
            ),
            (CallPolicy::RequireToken, None) => Err(
                "this run requires a join token: give the worker the --token-file of the \
                 coordinator",
            ),
            (CallPolicy::RequireToken, Some(header)) if self.accepts(header) => Ok(()),
            (CallPolicy::RequireToken, Some(_)) => Err("the join token is not valid for this run"),
        }
    }

    /// Returns whether `header` holds the join token, comparing digests in constant time. Digests have a
    /// fixed length and the sender cannot choose them, so even a leaked common prefix would reveal nothing
    /// about the token.
    fn accepts(&self, header: &[u8]) -> bool {
        let shown = Token::digest_of_header(header).unwrap_or_default();
        self.accepted
            .is_some_and(|accepted| accepted.ct_eq(&shown).into())
    }
}

impl Interceptor for TokenAuth {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let Some(caller) = request.extensions().get::<Caller>().cloned() else {
            return Err(Status::internal("the connection has no caller"));
        };
        let header = request.metadata().get(HEADER).map(|value| value.as_bytes());
        if let Err(why) = self.check(caller.policy, header) {
            self.refusals.say(Reason::Credentials, caller.remote, why);
            caller.refuse();
            return Err(Status::unauthenticated(why));
        }
        caller.admit();
        // No handler needs the token.
        request.metadata_mut().remove(HEADER);
        if let Remote::Tcp(address) = caller.remote {
            request.extensions_mut().insert(TcpConnectInfo {
                local_addr: None,
                remote_addr: Some(address),
            });
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_of_the_run_passes() {
        let token = Token::parse("0123456789abcdef").unwrap();
        let auth = TokenAuth::new(Some(token.digest()), Arc::default());
        let check = |header: Option<&[u8]>| auth.check(CallPolicy::RequireToken, header);
        let header = token.header().unwrap();
        assert_eq!(check(Some(header.as_bytes())), Ok(()));
        let other = Token::parse("0123456789abcdeX").unwrap().header().unwrap();
        let longer = [header.as_bytes(), b"0"].concat();
        let shorter = &header.as_bytes()[..header.as_bytes().len() - 1];
        for wrong in [
            None,
            Some(other.as_bytes()),
            Some(&longer),
            Some(shorter),
            Some(&b"Bearer "[..]),
            Some(b""),
            Some(b"Basic x"),
        ] {
            assert!(check(wrong).is_err(), "{wrong:?}");
        }
        let none = TokenAuth::new(None, Arc::default());
        let checked = none.check(CallPolicy::RequireToken, Some(b"Basic x"));
        assert!(checked.is_err());
    }
}
