//! Runs ranks as threads.

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use c10d::{Backend, GroupOptions, ProcessGroup, Store};
use tch::Tensor;

pub(crate) const HOST: &str = "127.0.0.1";
pub(crate) const KEY: &str = "the key of a store has 32 bytes or more";

/// A timeout that is generous enough for a loaded machine. A passing test never waits this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(240);
/// The limit on a wait that something other than the timeout [`PATIENCE`] has to end.
const BEFORE_TIMEOUT: Duration = Duration::from_secs(120);

/// Asserts that a blocking call, which started at `began`, did not end by reaching the timeout [`PATIENCE`].
#[track_caller]
pub(crate) fn assert_ended_early(began: Instant) {
    let took = began.elapsed();
    assert!(took < BEFORE_TIMEOUT, "took {took:?}");
}

pub(crate) fn options() -> GroupOptions {
    GroupOptions {
        connect_timeout: PATIENCE,
        timeout: PATIENCE,
        ..GroupOptions::new(Backend::Gloo {
            host: Some(HOST.to_owned()),
        })
    }
}

pub(crate) fn join(store: &Store, prefix: &str, rank: u32, world_size: u32) -> ProcessGroup {
    ProcessGroup::new(store, prefix, rank, world_size, &options()).unwrap()
}

/// Runs `body` on every rank of a new process group, and returns the results in rank order.
pub(crate) fn run<T: Send>(world_size: u32, body: impl Fn(ProcessGroup) -> T + Sync) -> Vec<T> {
    let (_server, port) = Store::serve(HOST, KEY).unwrap();
    let run_rank = &|rank| {
        let store = Store::connect(HOST, port, KEY, PATIENCE, || false).unwrap();
        body(join(&store, "test", rank, world_size))
    };
    std::thread::scope(|scope| {
        let spawn = |rank| scope.spawn(move || run_rank(rank));
        let threads = Vec::from_iter((0..world_size).map(spawn));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    })
}

/// Copies an `[N, C, H, W]` tensor into channels-last format, with those strides even for 1×1 kernels.
pub(crate) fn channels_last(plain: &Tensor) -> Tensor {
    let (_, c, h, w) = plain.size4().unwrap();
    let strides = [h * w * c, 1, w * c, c];
    let mut tensor = Tensor::empty_strided(plain.size(), strides, (plain.kind(), plain.device()));
    tensor.copy_(plain);
    tensor
}

/// Zeroes gradients in place, so that they remain views of the reducer's buckets.
pub(crate) fn zero_grads(leaves: &[Tensor]) {
    for leaf in leaves {
        let _ = leaf.grad().zero_();
    }
}

/// Spawns a thread that calls `action` once this thread is blocked, and returns the time of that call. Blocked
/// means asleep in several consecutive polls. Before it blocks, the thread is running or runnable.
pub(crate) fn when_blocked(action: impl FnOnce() + Send + 'static) -> JoinHandle<Instant> {
    let thread = std::fs::read_link("/proc/thread-self").unwrap();
    let stat = PathBuf::from("/proc").join(thread).join("stat");
    std::thread::spawn(move || {
        let is_asleep = |_| {
            std::thread::sleep(Duration::from_millis(10));
            let stat = std::fs::read_to_string(&stat).unwrap();
            stat.rsplit_once(") ").unwrap().1.starts_with('S')
        };
        let deadline = Instant::now() + PATIENCE;
        while !(0..5).all(is_asleep) {
            assert!(Instant::now() < deadline, "the thread never blocks");
        }
        let began = Instant::now();
        action();
        began
    })
}
