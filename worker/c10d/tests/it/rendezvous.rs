//! The rendezvous: free ports, and clear errors when a rank is missing.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use c10d::{Backend, Error, GroupOptions, ProcessGroup, Store};

use crate::ranks::{HOST, KEY, PATIENCE, assert_ended_early, options};

#[test]
fn each_store_gets_a_port_of_its_own() {
    let (_first, first) = Store::serve(HOST, KEY).unwrap();
    let (_second, second) = Store::serve("localhost", KEY).unwrap();
    assert!(first != 0 && second != 0 && first != second);
    Store::connect(HOST, first, KEY, PATIENCE, || false).unwrap();
}

#[test]
fn a_store_admits_only_clients_with_its_key() {
    let (_server, port) = Store::serve(HOST, KEY).unwrap();
    let connect = |key: &str, timeout| Store::connect(HOST, port, key, timeout, || false);
    let error = connect(&KEY.to_uppercase(), Duration::from_secs(1)).unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
    // An empty key must not turn TLS off.
    connect("", Duration::from_secs(1)).unwrap_err();
    Store::serve(HOST, "").unwrap_err();
    connect(KEY, PATIENCE).unwrap();
}

#[test]
fn a_store_listens_only_where_it_was_told_to() {
    let (_store, port) = Store::serve("127.0.0.2", KEY).unwrap();
    // Binding a third address would fail if the store listened on all interfaces.
    TcpListener::bind(("127.0.0.3", port)).unwrap();
    assert!(TcpListener::bind(("127.0.0.2", port)).is_err());
}

#[test]
fn serving_on_a_foreign_address_names_it() {
    // TEST-NET-1 of RFC 5737: no machine has it.
    let error = Store::serve("192.0.2.1", KEY).unwrap_err();
    assert!(matches!(error, Error::Serve { .. }) && error.to_string().contains("192.0.2.1"));
}

#[test]
fn connecting_to_nothing_times_out_and_says_where() {
    // Bound and closed again, so nothing listens there.
    let closed = TcpListener::bind((HOST, 0)).unwrap().local_addr().unwrap();
    let began = Instant::now();
    let error =
        Store::connect(HOST, closed.port(), KEY, Duration::from_secs(1), || false).unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
    assert!(error.to_string().contains(&closed.to_string()), "{error}");
    assert_ended_early(began);
}

#[test]
fn a_missing_rank_is_waited_for_no_longer_than_allowed() {
    let (store, _) = Store::serve(HOST, KEY).unwrap();
    let impatient = GroupOptions {
        connect_timeout: Duration::from_millis(300),
        ..options()
    };
    let began = Instant::now();
    let error = ProcessGroup::new(&store, "lonely", 0, 2, &impatient).unwrap_err();
    assert!(
        matches!(error, Error::RendezvousTimedOut { world_size: 2, .. }),
        "{error:?}"
    );
    assert_ended_early(began);
}

#[test]
fn interrupting_the_store_ends_the_wait_for_a_missing_rank() {
    let (store, _) = Store::serve(HOST, KEY).unwrap();
    let other = store.clone();
    let waiting = std::thread::spawn(move || ProcessGroup::new(&other, "lonely", 0, 2, &options()));
    std::thread::sleep(Duration::from_millis(200));
    let interrupted = Instant::now();
    store.interrupt();
    let error = waiting.join().unwrap().unwrap_err();
    assert!(matches!(error, Error::Aborted { .. }), "{error:?}");
    assert_ended_early(interrupted);
}

#[test]
fn connecting_to_a_store_that_never_answers_can_be_cancelled() {
    let silent = TcpListener::bind((HOST, 0)).unwrap();
    let port = silent.local_addr().unwrap().port();
    let accepting = std::thread::spawn(move || silent.accept());
    let began = Instant::now();
    let error = Store::connect(HOST, port, KEY, PATIENCE, || accepting.is_finished()).unwrap_err();
    assert!(matches!(error, Error::Aborted { .. }), "{error:?}");
    assert_ended_early(began);
}

#[test]
fn interrupting_the_store_ends_a_rendezvous_over_a_broken_link() {
    let (_server, port) = Store::serve(HOST, KEY).unwrap();
    let link = TcpListener::bind((HOST, 0)).unwrap();
    let entrance = link.local_addr().unwrap().port();
    let is_broken = Arc::new(AtomicBool::new(false));
    let drops = Arc::clone(&is_broken);
    // Forwards requests until it has dropped one, and then returns the connection, which stays open.
    let relay = std::thread::spawn(move || {
        let (mut near, _) = link.accept().unwrap();
        let mut far = TcpStream::connect((HOST, port)).unwrap();
        let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let mut buffer = [0; 4096];
        loop {
            let read = near.read(&mut buffer).unwrap();
            if drops.load(Ordering::SeqCst) {
                return (near, far);
            }
            far.write_all(&buffer[..read]).unwrap();
        }
    });
    let store = Store::connect(HOST, entrance, KEY, PATIENCE, || false).unwrap();
    is_broken.store(true, Ordering::SeqCst);
    let other = store.clone();
    let waiting = std::thread::spawn(move || ProcessGroup::new(&other, "cut", 1, 2, &options()));
    let _open = relay.join().unwrap();
    let interrupted = Instant::now();
    store.interrupt();
    let error = waiting.join().unwrap().unwrap_err();
    assert!(matches!(error, Error::Aborted { .. }), "{error:?}");
    assert_ended_early(interrupted);
}

#[test]
fn impossible_ranks_and_hosts_are_refused() {
    let (store, _) = Store::serve(HOST, KEY).unwrap();
    let join = |rank, world, host: &str| {
        let (mut options, host) = (options(), Some(host.to_owned()));
        options.backend = Backend::Gloo { host };
        ProcessGroup::new(&store, "refused", rank, world, &options).unwrap_err()
    };
    let beyond = join(2, 2, HOST).to_string();
    assert_eq!(beyond, "rank 2 is out of range for world size 2");
    assert!(matches!(join(0, u32::MAX, HOST), Error::NoSuchRank { .. }));
    assert!(matches!(join(0, 1, "192.0.2.1"), Error::Failed { .. }));
    assert!(matches!(
        join(0, 1, "a\0b"),
        Error::NulByte { name: "host", .. }
    ));
}
