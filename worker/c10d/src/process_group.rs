//! Process groups, which run collectives over Gloo (CPU) or NCCL (CUDA). A group owns its connections; the
//! caller decides when to abort it.

use std::sync::Arc;
use std::time::Duration;

use tch::Tensor;

use crate::abandon::abandonable;
use crate::error::{Context, Error, of};
use crate::ffi;
use crate::store::{Store, c_string, millis};
use crate::vote::Voter;

const JOINING: &str = "joining a process group";

/// The backend that runs a process group's collectives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Gloo over TCP, for CPU tensors.
    Gloo {
        /// The host name or address to listen on, which peers connect to. `None` uses the interfaces in
        /// `GLOO_SOCKET_IFNAME`, falling back to the address of this machine's host name, and then to
        /// loopback.
        host: Option<String>,
    },
    /// NCCL, for tensors on this rank's GPU. Requires [`cuda::load`].
    Nccl {
        /// The index of this rank's GPU.
        device: u32,
    },
}

/// The backend and the timeouts of a process group.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// The backend that runs the collectives.
    pub backend: Backend,
    /// How long [`ProcessGroup::new`] waits for the other ranks.
    pub connect_timeout: Duration,
    /// The timeout of one collective, including the wait for slower ranks.
    pub timeout: Duration,
}

impl GroupOptions {
    /// Returns options with timeouts of two minutes for the rendezvous and five for a collective.
    pub fn new(backend: Backend) -> Self {
        Self {
            backend,
            connect_timeout: Duration::from_secs(120),
            timeout: Duration::from_secs(300),
        }
    }
}

/// One rank's handle on a process group, like `torch.distributed.ProcessGroup`. Clones share it.
///
/// Every rank must call the same collectives in the same order, on tensors of equal shape, dtype and strides;
/// c10d does not check that. Calls block until the collective is done (with NCCL, until it is queued on the
/// current stream, ahead of later work). Keep no result before [`confirm`](Self::confirm) has succeeded. After any failure, including [`abort`](Self::abort), the group is
/// unusable: drop it and form a new one with a new prefix.
#[derive(Clone, Debug)]
pub struct ProcessGroup {
    handle: Arc<Handle>,
    rank: u32,
    world_size: u32,
    /// `None` for Gloo, whose collectives fail unless the data of every rank has arrived.
    voter: Option<Arc<Voter>>,
}

#[derive(Debug)]
struct Handle(*mut ffi::ShimGroup);

// SAFETY: the shim's GuardedBackend takes a lock wherever a collective is started,
// abort works on atomics and on connections with locks of their own, and the handle
// is freed once, by the last Arc, on whichever thread that is.
unsafe impl Send for Handle {}
// SAFETY: as above: the group's functions may run concurrently on several threads.
unsafe impl Sync for Handle {}

impl ProcessGroup {
    /// Joins a new group of `world_size` ranks as `rank`, and returns when all ranks have joined. `prefix` is
    /// the group's key prefix in the store: it must be the same on all ranks, and unused.
    ///
    /// Another thread can cancel the wait with [`Store::interrupt`], even if a peer or the store is unreachable.
    ///
    /// # Errors
    /// [`Error::RendezvousTimedOut`] if a rank is missing after `options.connect_timeout`, [`Error::Aborted`]
    /// after an interrupt, [`Error::NoSuchRank`], and [`Error::Failed`] if c10d fails: the host is not this
    /// machine, CUDA is not loaded, or the store is gone.
    pub fn new(
        store: &Store,
        prefix: &str,
        rank: u32,
        world_size: u32,
        options: &GroupOptions,
    ) -> Result<Self, Error> {
        let (own, prefix, copy) = (store.clone(), prefix.to_owned(), options.clone());
        let join = move || Self::join(&own, &prefix, rank, world_size, &copy);
        let leave = |late: Self| drop(late.abort());
        let mut group = abandonable(JOINING, || store.is_interrupted(), join, leave)?;
        if let Backend::Nccl { device } = options.backend {
            group.voter = Some(Arc::new(Voter::new(device)));
        }
        Ok(group)
    }

    fn join(
        store: &Store,
        prefix: &str,
        rank: u32,
        world_size: u32,
        options: &GroupOptions,
    ) -> Result<Self, Error> {
        let (c_rank, c_world_size) = c_ranks(rank, world_size)?;
        let prefix = c_string("prefix", prefix)?;
        let connect_ms = millis(options.connect_timeout);
        let timeout_ms = millis(options.timeout);
        let mut out = std::ptr::null_mut();
        let status = match &options.backend {
            Backend::Gloo { host } => {
                let host = host
                    .as_deref()
                    .map(|host| c_string("host", host))
                    .transpose()?;
                // SAFETY: store and strings outlive the call (a missing host is NULL,
                // which the shim allows), `out` is writable, and 0 <= rank < world size.
                unsafe {
                    ffi::c10d_group_new_gloo(
                        store.as_ptr(),
                        prefix.as_ptr(),
                        c_rank,
                        c_world_size,
                        host.as_ref().map_or(std::ptr::null(), |host| host.as_ptr()),
                        connect_ms,
                        timeout_ms,
                        &mut out,
                    )
                }
            }
            Backend::Nccl { device } => {
                let device = cuda::c_index(*device);
                // SAFETY: as for Gloo; that CUDA is loaded is checked by the shim, that
                // the device exists by CUDA.
                unsafe {
                    ffi::c10d_group_new_nccl(
                        store.as_ptr(),
                        prefix.as_ptr(),
                        c_rank,
                        c_world_size,
                        device,
                        connect_ms,
                        timeout_ms,
                        &mut out,
                    )
                }
            }
        };
        status.check().map_err(|failure| match failure.kind {
            ffi::RENDEZVOUS_TIMED_OUT => Error::RendezvousTimedOut {
                rank,
                world_size,
                timeout: options.connect_timeout,
                message: failure.message,
            },
            _ => of(JOINING)(failure),
        })?;
        Ok(Self {
            handle: Arc::new(Handle(out)),
            rank,
            world_size,
            voter: None,
        })
    }

    /// Returns this process's rank, counted from 0.
    pub fn rank(&self) -> u32 {
        self.rank
    }

    /// Returns the number of ranks in the group.
    pub fn world_size(&self) -> u32 {
        self.world_size
    }

    /// All-reduces `tensor` in place, so that every rank holds the sum over all ranks.
    ///
    /// # Errors
    /// [`Error::Failed`] when a peer fails or is too slow, or the tensor is not dense
    /// or lives on the wrong device; [`Error::Aborted`]. The elements are then unspecified.
    pub fn all_reduce_sum(&self, tensor: &mut Tensor) -> Result<(), Error> {
        // SAFETY: handle and tensor are alive for the call, which waits for the collective; `&mut` excludes
        // other users of this tensor handle. The shim checks density.
        let status = unsafe { ffi::c10d_group_all_reduce_sum(self.as_ptr(), tensor.as_mut_ptr()) };
        status
            .context("all-reduce")
            .map_err(|error| self.cause(error))
    }

    /// Broadcasts `tensors` from rank `root` to all ranks. It works in place and outside autograd, so leaf
    /// tensors that require gradients are allowed.
    ///
    /// # Errors
    /// As for [`all_reduce_sum`](Self::all_reduce_sum), and [`Error::NoSuchRank`].
    pub fn broadcast(&self, tensors: &[Tensor], root: u32) -> Result<(), Error> {
        let (c_root, _) = c_ranks(root, self.world_size)?;
        let pointers = ffi::pointers(tensors);
        // SAFETY: handle and tensors are alive for the call, which waits for every broadcast that it started;
        // the count is the length of `pointers`.
        let status = unsafe {
            ffi::c10d_group_broadcast(self.as_ptr(), pointers.as_ptr(), pointers.len(), c_root)
        };
        status
            .context("broadcast")
            .map_err(|error| self.cause(error))
    }

    /// Sets the timeout of the collectives that start from now on. No other thread may be starting one.
    ///
    /// # Errors
    /// [`Error::Failed`] if the backend refuses it.
    pub fn set_timeout(&self, timeout: Duration) -> Result<(), Error> {
        // SAFETY: the handle is alive for the call.
        unsafe { ffi::c10d_group_set_timeout(self.as_ptr(), millis(timeout)) }
            .context("setting the timeout")
    }

    /// Waits for all collectives so far, and succeeds only if their results are right on every rank.
    ///
    /// With NCCL, a collective that a peer aborts can end with a wrong result and without an error, so the ranks vote.
    /// That is itself a collective, of one number, and it may succeed on some ranks only. With Gloo, this does nothing.
    ///
    /// # Errors
    /// As for [`check`](Self::check), and [`Error::Failed`] if another rank has aborted the group.
    pub fn confirm(&self) -> Result<(), Error> {
        self.voter.as_ref().map_or(Ok(()), |voter| voter.vote(self))
    }

    /// Checks, without communicating, whether this rank knows of a failure of the group.
    ///
    /// # Errors
    /// [`Error::Aborted`], or the error that NCCL's watchdog has found.
    pub fn check(&self) -> Result<(), Error> {
        // SAFETY: the handle is alive for the call.
        unsafe { ffi::c10d_group_check(self.as_ptr()) }.context("the process group")
    }

    /// Aborts the group; any thread may call this. Blocked and later collectives and backward passes fail
    /// on this rank, and on the peers once their connections close. With Gloo, the call takes a second if a
    /// message is partly sent or received. With NCCL it also stops waiting kernels, so that a blocked
    /// synchronisation returns. Idempotent.
    ///
    /// # Errors
    /// [`Error::Failed`] if NCCL could not be stopped cleanly. The group still counts as aborted.
    pub fn abort(&self) -> Result<(), Error> {
        // SAFETY: the handle is alive for the call, which may overlap with any other.
        unsafe { ffi::c10d_group_abort(self.as_ptr()) }.context("aborting the process group")
    }

    /// Replaces `error` with the NCCL watchdog's error, if there is one. After the watchdog aborts a group, a
    /// failing call reports only that the group is gone.
    pub(crate) fn cause(&self, error: Error) -> Error {
        match (&error, self.check()) {
            (Error::Failed { .. }, Err(cause)) => cause,
            _ => error,
        }
    }

    pub(crate) fn as_ptr(&self) -> *mut ffi::ShimGroup {
        self.handle.0
    }
}

/// Returns the number of Gloo collectives that have ended in this process. Each bucket of a [`Reducer`](crate::Reducer)
/// counts, and each large tensor of a broadcast, so the number shows progress on a slow network.
pub fn collectives_ended() -> u64 {
    ffi::c10d_collectives_ended()
}

/// Converts a rank and the world size for the C interface, if there is such a rank.
fn c_ranks(rank: u32, world_size: u32) -> Result<(i32, i32), Error> {
    match i32::try_from(world_size) {
        Ok(size) if rank < world_size => Ok((rank as i32, size)),
        _ => Err(Error::NoSuchRank { rank, world_size }),
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // SAFETY: the pointer came from the shim and only the last owner gets here. A
        // Reducer keeps references of its own to what it uses of the group.
        unsafe { ffi::c10d_group_free(self.0) }
    }
}
