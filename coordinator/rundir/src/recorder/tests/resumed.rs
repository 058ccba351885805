//! A run that is resumed from a run directory, with a worker that retains no state.

use std::time::Duration;

use coordinator_core::event::{
    Command, DataFile, Event, Origin, Position, Prepared, Report, Scan, WorkerId,
};
use coordinator_core::{Action, Recipe, Run};

use crate::config::RunConfig;
use crate::store::{RunHistory, Split};

/// Of a run with one worker that others start, and with the rule of the script.
fn recipe() -> Recipe {
    let settings = "data = 'demo'\nworkers = 1\nno-spawn = true\nglobal-batch = 2\nepochs = 99\n\
                    patience = 99\nprecision = 'fp32'\nrejoin-timeout = 0";
    crate::app::spec::recipe(&RunConfig::with(settings).unwrap().config)
}

fn scan(split: &Split) -> Scan {
    let files = split.train.iter().chain(&split.validation);
    Scan {
        fingerprint: split.fingerprint.clone(),
        classes: split.classes.clone(),
        files: files
            .map(|path| DataFile {
                path: path.clone(),
                ..DataFile::default()
            })
            .collect(),
        device: "cpu".to_owned(),
        ..Scan::default()
    }
}

/// The state from which the first generation of a resumed run begins, when no worker retains one.
pub(super) fn goes_on(history: &RunHistory) -> (Origin, Position) {
    let scan = scan(history.split.as_ref().unwrap());
    let mut run = Run::resume(recipe(), history.resumed().unwrap());
    let worker = WorkerId(0);
    let mut events = vec![
        Event::Reported(worker, Report::Prepared(Prepared::default())),
        Event::Scanned { worker, scan },
        Event::Joined {
            worker,
            host: "host".to_owned(),
            pid: 1,
            instance: 1,
            local_rank: None,
        },
    ];
    while let Some(event) = events.pop() {
        for action in run.step(Duration::ZERO, event) {
            match action {
                Action::FindCheckpoint => events.push(Event::CheckpointFound {
                    position: history.checkpoint,
                }),
                Action::Send(_, Command::Assign(to)) => return (to.origin, to.position),
                Action::End(outcome) => panic!("{outcome:?}"),
                _ => {}
            }
        }
    }
    panic!("no generation was formed");
}
