//! Intercepts fsync calls and in-place writes with seccomp; see `seccomp_unotify(2)`.
//!
//! A filter makes each of these calls wait in the kernel until a [`Listener`] resumes it. This
//! needs Linux 5.5, but no privileges. The filter is no security boundary: it allows every call.
//!
//! The code is `unsafe`, because neither the standard library nor rustix wraps these system calls.
#![allow(unsafe_code)]

use std::ffi::c_long;
use std::io;
use std::mem::{self, offset_of};
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::path::PathBuf;

use libc::{seccomp_data, seccomp_notif, seccomp_notif_resp, sock_filter, sock_fprog};

/// The flags of an `AUDIT_ARCH_` value in `linux/audit.h` for a 64-bit, little-endian machine.
const AUDIT_ARCH_64BIT_LE: u32 = 0x8000_0000 | 0x4000_0000;

/// The kernel's name for the architecture whose system call numbers `libc` provides.
const ARCHITECTURE: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(AUDIT_ARCH_64BIT_LE | libc::EM_X86_64 as u32)
} else if cfg!(all(target_arch = "aarch64", target_endian = "little")) {
    Some(AUDIT_ARCH_64BIT_LE | libc::EM_AARCH64 as u32)
} else {
    None
};

/// The size of the beginning of a file in which writes are not intercepted. It covers the tail
/// file, whose creation takes a thousand writes, each of which would wait for the listener.
pub(super) const UNWATCHED_BYTES: u32 = 4 << 20;

/// Receives the intercepted calls. Once it is dropped, they all fail with `ENOSYS`.
pub(super) struct Listener(OwnedFd);

/// An intercepted call, which waits until it is resumed or its process is killed.
pub(super) struct Call {
    id: u64,
    /// The directory in `/proc` of the calling thread.
    pub(super) thread: PathBuf,
    /// The link in `/proc` to the file of the call.
    pub(super) file: PathBuf,
    pub(super) operation: Operation,
}

/// What an intercepted call is about to do.
pub(super) enum Operation {
    /// `fsync` or `fdatasync`.
    Sync,
    /// `pwrite` or `ftruncate`, which may change these bytes.
    Change(Range<u64>),
}

impl Operation {
    fn of(call: &seccomp_data) -> Operation {
        match (c_long::from(call.nr), call.args) {
            (libc::SYS_pwrite64, [_, _, length, offset, ..]) => {
                Operation::Change(offset..offset.saturating_add(length))
            }
            (libc::SYS_ftruncate, [_, length, ..]) => Operation::Change(length..u64::MAX),
            _ => Operation::Sync,
        }
    }
}

/// The result of an attempt to resume a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resumed {
    Yes,
    /// A signal has interrupted the call, or has killed its process.
    CallerGone,
}

/// Installs the filter on this thread, and on all threads and processes that it starts from now on.
/// The filter cannot be removed, so the listener must be served by a thread that already exists.
pub(super) fn intercept_syncs() -> io::Result<Listener> {
    let architecture =
        ARCHITECTURE.ok_or_else(|| io::Error::other("only x86-64 and ARM64 are supported"))?;
    let mut filter = filter(architecture);
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // The kernel requires this of a user without privileges.
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: `program` points to `len` instructions, which the kernel copies during the call.
    let descriptor = check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
            &raw const program,
        )
    })?;
    // A sandbox can report success for a call that it has skipped.
    if descriptor == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // SAFETY: the call has returned a new descriptor, which nothing else owns.
    Ok(Listener(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) }))
}

/// Returns the filter as a classic BPF program.
fn filter(architecture: u32) -> [sock_filter; 17] {
    let instruction = |code: u32, k, jt, jf| sock_filter { code: code as u16, jt, jf, k };
    let load = |at: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at as u32, 0, 0);
    let compare = |value, skip_if_equal, skip_otherwise| {
        let code = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
        instruction(code, value, skip_if_equal, skip_otherwise)
    };
    let exceeds = |value, skip_if_greater, skip_otherwise| {
        let code = libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K;
        instruction(code, value, skip_if_greater, skip_otherwise)
    };
    // A load takes half of an argument, and the lower half comes first.
    let argument = |index: usize| offset_of!(seccomp_data, args) + index * size_of::<u64>();
    let (length, offset) = (argument(2), argument(3));
    let finish = |action| instruction(libc::BPF_RET | libc::BPF_K, action, 0, 0);
    [
        // The same number means a different call on each architecture.
        load(offset_of!(seccomp_data, arch)),
        compare(architecture, 0, 13),
        load(offset_of!(seccomp_data, nr)),
        compare(libc::SYS_fsync as u32, 12, 0),
        compare(libc::SYS_fdatasync as u32, 11, 0),
        compare(libc::SYS_ftruncate as u32, 10, 0),
        compare(libc::SYS_pwrite64 as u32, 0, 8),
        // The offset is tested first, so that its sum with the length cannot overflow.
        load(offset + size_of::<u32>()),
        exceeds(0, 7, 0),
        load(offset),
        exceeds(UNWATCHED_BYTES, 5, 0),
        instruction(libc::BPF_MISC | libc::BPF_TAX, 0, 0, 0),
        load(length),
        instruction(libc::BPF_ALU | libc::BPF_ADD | libc::BPF_X, 0, 0, 0),
        exceeds(UNWATCHED_BYTES, 1, 0),
        finish(libc::SECCOMP_RET_ALLOW),
        finish(libc::SECCOMP_RET_USER_NOTIF),
    ]
}

impl Listener {
    /// Waits for the next call.
    pub(super) fn receive(&self) -> io::Result<Call> {
        loop {
            // SAFETY: the struct consists of integers. The kernel requires that they are all zero.
            let mut call: seccomp_notif = unsafe { mem::zeroed() };
            // SAFETY: this request writes one `seccomp_notif`.
            let status = unsafe {
                libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call)
            };
            match check(status.into()) {
                Ok(_) => {
                    let thread = PathBuf::from(format!("/proc/{}", call.pid));
                    let file = thread.join(format!("fd/{}", call.data.args[0] as RawFd));
                    let operation = Operation::of(&call.data);
                    return Ok(Call { id: call.id, thread, file, operation });
                }
                Err(error) if is_caller_gone(&error) => (),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
                Err(error) => return Err(error),
            }
        }
    }

    /// Lets the kernel execute the call.
    pub(super) fn resume(&self, call: &Call) -> io::Result<Resumed> {
        let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        let mut response = seccomp_notif_resp { id: call.id, val: 0, error: 0, flags };
        loop {
            // SAFETY: this request reads one `seccomp_notif_resp`.
            let status = unsafe {
                libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response)
            };
            match check(status.into()) {
                Ok(_) => return Ok(Resumed::Yes),
                Err(error) if is_caller_gone(&error) => return Ok(Resumed::CallerGone),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
                Err(error) => return Err(error),
            }
        }
    }
}

fn is_caller_gone(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOENT)
}

fn check(status: c_long) -> io::Result<c_long> {
    if status < 0 { Err(io::Error::last_os_error()) } else { Ok(status) }
}
