//! What a job holds from its first stage to its last: its addresses, its servers, its console and its signals.

pub(crate) mod job;
pub mod reserved;
pub(crate) mod servers;
pub(crate) mod signals;

use std::net::SocketAddr;

use common::logging::{self, LogTrace};
use coordinator_config::{LogFormat, RunConfig};
use coordinator_server::observe::console::Progress;
use coordinator_server::observe::stages::Stages;
use coordinator_server::runtime::GivenUp;
use reserved::Reserved;
use servers::Servers;
use signals::Signals;
use tokio::sync::mpsc;

use crate::exit::Failure;
use crate::request::foreign_rank;

pub(crate) struct Resources {
    pub(crate) servers: Servers,
    pub(crate) stages: Stages,
    pub(crate) signals: Signals,
    /// The console while no run is active. A run gets a console of its own, which continues this one.
    pub(crate) console: Progress,
    pub(crate) logs: LogTrace,
    /// The features of NCCL that a run has given up on this machine.
    pub(crate) given_up: GivenUp,
}

impl Resources {
    /// Listens on the `former` address of a resumed job if that is free, so that its workers can reconnect.
    pub(crate) async fn start(
        config: &RunConfig,
        former: Option<SocketAddr>,
        stages: Stages,
    ) -> Result<Self, Failure> {
        let json = config.log_format == LogFormat::Json;
        let mut console = Progress::new(json)
            .map_err(Failure::internal)?
            .verbose(config.verbose);
        console.stages = Some(stages.clone());
        let level = if json { "info" } else { "warn" };
        let logs = logging::init(json, level, console.log_writer()).map_err(Failure::internal)?;
        if let Some(warning) = foreign_rank::warning(|name| std::env::var(name).ok()) {
            console.say(&warning);
        }
        let reserved = Reserved::take(config, former, &mut |line| console.say(line)).await?;
        Ok(Self {
            servers: Servers::start(
                config,
                reserved.access,
                reserved.grpc,
                reserved.http,
                &stages,
            )?,
            stages,
            signals: Signals::default(),
            console,
            logs,
            given_up: GivenUp::default(),
        })
    }

    /// Returns the console for a run or a comparison, once all earlier lines are printed.
    pub(crate) fn lend_console(&mut self) -> Result<Progress, Failure> {
        let lent = self.console.successor().map_err(Failure::internal)?;
        self.take_back_console(&lent)?;
        Ok(lent)
    }

    /// Goes on where the `lent` console has stopped.
    pub(crate) fn take_back_console(&mut self, lent: &Progress) -> Result<(), Failure> {
        self.console = lent.successor().map_err(Failure::internal)?;
        Ok(())
    }

    /// Prepares for a stage that prints by itself. Returns a channel that gets a message if the job is interrupted.
    pub(crate) fn begin_without_run(&mut self) -> Result<mpsc::UnboundedReceiver<()>, Failure> {
        self.signals.obey()?;
        self.servers.announce(&mut self.console);
        // Dropping a console waits until its lines are printed.
        self.console = self.console.successor().map_err(Failure::internal)?;
        Ok(self.signals.interrupts())
    }

    pub(crate) async fn close(mut self, is_complete: bool) {
        self.servers
            .close(
                is_complete,
                self.signals.next_interrupt(is_complete),
                &mut self.console,
            )
            .await;
    }
}
