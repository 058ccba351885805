//! Tests of hosts that reach the coordinator, but not each other. They report a skip if namespaces cannot be created.

use std::process::Child;

use integration_tests::network::Network;
use integration_tests::{
    ENDLESS, NO_TIMEOUTS, Run, SMALL, assert_contains, assert_succeeded, words,
};

use super::separate_hosts::{EXTERNAL, join};

/// Starts a run on the first host, and a worker on each of the `hosts`.
fn start(network: &Network, flags: &str, hosts: &[usize]) -> (Run, Vec<Child>) {
    let arguments = [SMALL, ENDLESS, EXTERNAL, NO_TIMEOUTS, &words(flags)].concat();
    let mut run = Run::start_with(&arguments, |command| *command = network.on(0, command));
    let workers = hosts.iter().map(|host| join(&mut run, network, *host, &[]));
    let workers = workers.collect();
    (run, workers)
}

fn world_sizes(run: &Run) -> Vec<u64> {
    let groups = run.events("formed");
    let sizes = groups.iter().map(|group| group["world_size"].as_u64());
    sizes.map(Option::unwrap).collect()
}

fn train_on(run: &mut Run) {
    let epochs = run.epochs();
    run.until("two more epochs", |run| run.epochs() >= epochs + 2);
}

#[test]
fn a_newcomer_behind_a_firewall_disturbs_nothing_and_joins_once_it_is_reachable() {
    let Some(network) = Network::with_hosts(3) else {
        return;
    };
    network.break_link(1, 2);
    let (mut run, mut workers) = start(&network, "--workers=2 --max-workers=3", &[1, 1]);
    train_on(&mut run);
    workers.push(join(&mut run, &network, 2, &[]));
    run.until("the link's name", |run| !run.events("left_out").is_empty());
    train_on(&mut run);
    assert_eq!(world_sizes(&run), [2]);
    let ends = [1, 2].map(|host| format!("({}", Network::address(host)));
    assert_contains(&run.output(), &["cannot connect to", &ends[0], &ends[1]]);
    network.mend_link(1, 2);
    run.until("three ranks", |run| world_sizes(run) == [2, 3]);
    run.interrupt().lost_workers().assert_are(&[]);
    assert_succeeded(workers);
}

#[test]
fn a_link_that_breaks_costs_only_one_of_its_ends() {
    let Some(network) = Network::with_hosts(4) else {
        return;
    };
    let flags = "--workers=3 --min-workers=2 --collective-timeout=5 --rejoin-timeout=1";
    let (mut run, workers) = start(&network, flags, &[1, 2, 3]);
    train_on(&mut run);
    network.break_link(2, 3);
    run.until("two ranks", |run| world_sizes(run).last() == Some(&2));
    train_on(&mut run);
    let ended = run.interrupt();
    ended.lost_workers().assert_are(&[]);
    let [left_out] = &ended.events("left_out")[..] else {
        panic!("{}", ended.output);
    };
    let link = format!("{} {}", left_out["from"], left_out["to"]);
    assert_contains(&link, &[&Network::address(2), &Network::address(3)]);
    assert_succeeded(workers);
}
