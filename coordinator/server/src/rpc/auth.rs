//! Refuses the RPCs of a connection that lacks the credentials of the run, before the request body is read. The
//! layer wraps all services, so a new service cannot omit the check.

use std::sync::Arc;

use coordinator_config::exposure::CallPolicy;
use tonic::service::Interceptor;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Request, Status};

use super::refusals::{Reason, Refusals};
use super::transport::connection::{Caller, Remote};

/// The interceptor that admits or refuses each RPC, according to what its connection has proved.
#[derive(Debug, Clone)]
pub struct TokenAuth {
    pub(super) refusals: Arc<Refusals>,
}

/// Returns why `policy` refuses a connection without a join token, or `None` if it does not.
pub(super) fn refusal(policy: CallPolicy) -> Option<&'static str> {
    match policy {
        CallPolicy::Allow => None,
        CallPolicy::Deny => Some(
            "this run accepts only the workers that its coordinator starts; to let others join \
             with a join token, start it with --token-file",
        ),
        CallPolicy::RequireToken => Some(
            "this run requires a join token: give the worker the --token-file of the coordinator, \
             and upgrade the worker if it has that file",
        ),
        CallPolicy::RequireGeneratedToken => Some(
            "this run accepts only workers that can read the join token generated for its user; \
             to let others join, give the coordinator and the workers the same --token-file",
        ),
    }
}

impl Interceptor for TokenAuth {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let Some(caller) = request.extensions().get::<Caller>().cloned() else {
            return Err(Status::internal("the connection has no caller"));
        };
        if let Some(why) = refusal(caller.policy) {
            self.refusals.say(Reason::Credentials, caller.remote, why);
            caller.refuse();
            return Err(Status::unauthenticated(why));
        }
        caller.admit();
        if let Remote::Tcp(address) = caller.remote {
            request.extensions_mut().insert(TcpConnectInfo {
                local_addr: None,
                remote_addr: Some(address),
            });
        }
        Ok(request)
    }
}
