//! A connection to Gloo's port from something without the store's key never becomes a rank.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use c10d::{Backend, Error, ProcessGroup, Store};

use crate::ranks::{HOST, KEY, PATIENCE, assert_ended_early, options};

/// Waits until this process listens on `host`, and returns the port.
fn own_port(host: Ipv4Addr) -> u16 {
    const LISTENING: &str = "0A";
    let address = format!("{:08X}:", u32::from_ne_bytes(host.octets()));
    let is_own = |inode: &str| {
        let socket = format!("socket:[{inode}]");
        let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let mut targets = files.flat_map(|file| std::fs::read_link(file.path()));
        targets.any(|target| target == socket)
    };
    let deadline = Instant::now() + PATIENCE;
    loop {
        for line in std::fs::read_to_string("/proc/net/tcp").unwrap().lines() {
            let fields = Vec::from_iter(line.split_whitespace());
            if let Some(port) = fields[1].strip_prefix(&address)
                && fields[3] == LISTENING
                && is_own(fields[9])
            {
                return u16::from_str_radix(port, 16).unwrap();
            }
        }
        assert!(Instant::now() < deadline, "nothing listens on {host}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Forms a group of two in which `impostor` has rank 1's connection to rank 0. Asserts that both ranks fail, and
/// returns rank 0's message. The ranks listen on `127.0.subnet.*`, which no other test may use.
fn refusal(subnet: u8, impostor: fn(TcpStream)) -> String {
    let (store, _) = Store::serve(HOST, KEY).unwrap();
    // In Gloo, the rank with the higher address dials.
    let host = |rank: u8| Ipv4Addr::new(127, 0, subnet, rank + 1);
    let start = |rank: u8| {
        let (store, mut options) = (store.clone(), options());
        let host = Some(host(rank).to_string());
        options.backend = Backend::Gloo { host };
        std::thread::spawn(move || ProcessGroup::new(&store, "posed", rank.into(), 2, &options))
    };
    let began = Instant::now();
    let first = start(0);
    let mut connection = TcpStream::connect((host(0), own_port(host(0)))).unwrap();
    // Gloo's whole greeting is the number of the connection, which here equals the rank.
    connection.write_all(&1_isize.to_ne_bytes()).unwrap();
    std::thread::spawn(move || impostor(connection));
    let second = start(1);
    let [error, _] = [first, second].map(|rank| rank.join().unwrap().unwrap_err());
    assert_ended_early(began);
    assert!(matches!(error, Error::Failed { .. }), "{error:?}");
    let message = error.to_string();
    let cause = "rank 1 has failed, or another process has connected in its place";
    assert!(message.contains(cause), "{message}");
    message
}

#[test]
fn a_peer_that_returns_the_secret_it_was_sent_is_refused() {
    // An echo follows Gloo's protocol, because both ends send the same kinds of message.
    let echo = |connection: TcpStream| drop(std::io::copy(&mut &connection, &mut &connection));
    let message = refusal(1, echo);
    assert!(message.contains("it sent a wrong secret"), "{message}");
}

#[test]
fn a_peer_that_leaves_without_a_secret_is_refused() {
    refusal(2, |connection| drop(connection.peek(&mut [0])));
}
