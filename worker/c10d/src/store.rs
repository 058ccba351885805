//! The rendezvous store, c10d's `TCPStore`, through which the ranks of a process group find each other. This
//! module owns the sockets; c10d manages the entries, and admits clients by TLS 1.3 with a pre-shared key.

use std::ffi::{CStr, CString};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::IntoRawFd;
use std::sync::Arc;
use std::time::Duration;

use crate::abandon::abandonable;
use crate::error::{Context, Error, failed};
use crate::ffi;

/// The timeout of the serving process's own operations on the store.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// A handle on a key-value store. Clones share one connection; any thread may
/// use them.
///
/// Use each store, or at least each prefix of it, for one [`ProcessGroup`] only:
/// ranks that find an earlier group's keys connect to sockets that are gone.
///
/// [`ProcessGroup`]: crate::ProcessGroup
#[derive(Clone, Debug)]
pub struct Store(Arc<Handle>);

#[derive(Debug)]
struct Handle(*mut ffi::ShimStore);

// SAFETY: each of c10d's stores has a lock, and the interrupt flag is atomic;
// the handle is freed once, by the last Arc, from whichever thread drops it.
unsafe impl Send for Handle {}
// SAFETY: as above: every function of the shim on a store may run concurrently.
unsafe impl Sync for Handle {}

impl Store {
    /// Starts a store server in this process, on a free port of `bind_host` (a name or address of this
    /// machine; it listens only there). Returns the store and the port without waiting for other ranks. The
    /// server runs until the last clone, and the last group built on it, are dropped.
    ///
    /// Only clients that have `key`, a secret of 32 to 256 bytes, can read or write the store.
    ///
    /// # Errors
    /// [`Error::Serve`] when the host cannot be bound, and [`Error::NoOpenSsl`].
    pub fn serve(bind_host: &str, key: &str) -> Result<(Self, u16), Error> {
        let failed = |message: String| Error::Serve {
            host: bind_host.to_owned(),
            message,
        };
        let unbound = |error: std::io::Error| failed(error.to_string());
        let listener = TcpListener::bind((bind_host, 0)).map_err(unbound)?;
        let address = listener.local_addr().map_err(unbound)?;
        let own = c_string("host", &own_address(address).to_string())?;
        let key = c_key(key)?;
        let mut out = std::ptr::null_mut();
        // SAFETY: the strings outlive the call and `out` is writable; the descriptor is
        // ours, is given away by `into_raw_fd`, and the shim takes it over.
        let status = unsafe {
            ffi::c10d_store_serve(
                own.as_ptr(),
                address.port(),
                key.as_ptr(),
                listener.into_raw_fd(),
                millis(SERVER_TIMEOUT),
                &mut out,
            )
        };
        check(status, failed)?;
        Ok((Self(Arc::new(Handle(out))), address.port()))
    }

    /// Connects to a store that another process or thread serves, retrying until `timeout`. libtorch counts
    /// the timeout in whole seconds, and the minimum is one second.
    ///
    /// # Errors
    /// [`Error::Connect`] if the timeout expires or the server has another key, [`Error::NoOpenSsl`], and
    /// [`Error::Aborted`] as soon as `is_cancelled`.
    pub fn connect(
        host: &str,
        port: u16,
        key: &str,
        timeout: Duration,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Self, Error> {
        let (host, key) = (host.to_owned(), c_key(key)?);
        let connect = move || Self::connect_blocking(&host, port, &key, timeout);
        abandonable("connecting to the store", is_cancelled, connect, drop)
    }

    fn connect_blocking(
        host: &str,
        port: u16,
        key: &CStr,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let c_host = c_string("host", host)?;
        let timeout = timeout.max(Duration::from_secs(1));
        let mut out = std::ptr::null_mut();
        // SAFETY: the strings outlive the call, and `out` is writable.
        let status = unsafe {
            ffi::c10d_store_connect(
                c_host.as_ptr(),
                port,
                key.as_ptr(),
                millis(timeout),
                &mut out,
            )
        };
        check(status, |message| Error::Connect {
            host: host.to_owned(),
            port,
            timeout,
            message,
        })?;
        Ok(Self(Arc::new(Handle(out))))
    }

    /// Creates a store without a socket, for ranks in this process.
    ///
    /// # Errors
    /// [`Error::Failed`] if memory runs out.
    pub fn in_memory() -> Result<Self, Error> {
        let mut out = std::ptr::null_mut();
        // SAFETY: `out` is writable.
        unsafe { ffi::c10d_store_in_memory(&mut out) }.context("creating a store")?;
        Ok(Self(Arc::new(Handle(out))))
    }

    /// Makes every current and future [`ProcessGroup::new`](crate::ProcessGroup::new) on this store return
    /// [`Error::Aborted`] within about 20 ms. This is permanent: connect again for a new group.
    pub fn interrupt(&self) {
        // SAFETY: the handle is alive as long as `self`; the flag it sets is atomic.
        unsafe { ffi::c10d_store_interrupt(self.as_ptr()) }
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        // SAFETY: as for `interrupt`.
        unsafe { ffi::c10d_store_is_interrupted(self.as_ptr()) }
    }

    pub(crate) fn as_ptr(&self) -> *mut ffi::ShimStore {
        self.0.0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // SAFETY: the pointer came from the shim and only the last owner gets here.
        // Groups built on the store hold references of their own.
        unsafe { ffi::c10d_store_free(self.0) }
    }
}

/// Converts the status of a `TCPStore`'s construction. Only its message shows that OpenSSL is missing.
fn check(status: shim::Status, otherwise: impl FnOnce(String) -> Error) -> Result<(), Error> {
    status.check().map_err(|failure| {
        if failure.message.contains("requires OpenSSL") {
            Error::NoOpenSsl
        } else {
            otherwise(failure.message)
        }
    })
}

/// Refuses an empty key, with which libtorch would turn TLS off. Unlike [`c_string`], keeps the value out of the error.
fn c_key(key: &str) -> Result<CString, Error> {
    let usable = CString::new(key).ok().filter(|key| !key.is_empty());
    usable.ok_or_else(|| failed("reading the store's key", "it is empty or has a NUL byte"))
}

/// Returns the address for the server's own client: loopback if the server listens on all interfaces.
fn own_address(bound: SocketAddr) -> IpAddr {
    match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => std::net::Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

/// Converts a timeout to milliseconds for the shim, capped at one year.
pub(crate) fn millis(duration: Duration) -> i64 {
    // A year, because c10d adds timeouts to time points without checking for overflow.
    const FOREVER: u128 = 365 * 24 * 3600 * 1000;
    duration.as_millis().min(FOREVER) as i64
}

pub(crate) fn c_string(name: &'static str, value: &str) -> Result<CString, Error> {
    CString::new(value).map_err(|_| Error::NulByte {
        name,
        value: value.to_owned(),
    })
}
