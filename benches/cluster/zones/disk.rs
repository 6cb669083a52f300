//! Decides how long the fsyncs of a host's processes take, with seccomp's user notifications.
//!
//! A filter hands each `fsync` and `fdatasync` to a thread of this program, which reports success
//! when the time is over. The real disk is not asked, so it adds nothing. Unlike `LD_PRELOAD`, this
//! reaches static programs, and unlike FUSE, it leaves reads and writes at their usual speed.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::libc;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// A disk on which any number of fsyncs can overlap, as on a network volume.
#[derive(Clone)]
pub struct Disk {
    state: Arc<Mutex<State>>,
    /// Passes the listener of each new filter to the thread, which ends when this socket is closed.
    filters: Arc<UnixStream>,
}

struct State {
    fsync_time: Duration,
    stalled_until: Instant,
    fsyncs: u64,
}

/// An fsync that has not returned.
struct Call {
    listener: Rc<OwnedFd>,
    id: u64,
    began: Instant,
}

impl Disk {
    /// Creates a disk without delay. Its thread has the priority of the calling thread.
    pub fn new() -> io::Result<Self> {
        let state = State { fsync_time: Duration::ZERO, stalled_until: Instant::now(), fsyncs: 0 };
        let (ours, theirs) = UnixStream::pair()?;
        let disk = Self { state: Arc::new(Mutex::new(state)), filters: Arc::new(ours) };
        let state = disk.state.clone();
        std::thread::spawn(move || serve(&theirs, &state).expect("the disk's thread has failed"));
        Ok(disk)
    }

    pub fn set_fsync_time(&self, time: Duration) {
        self.state.lock().unwrap().fsync_time = time;
    }

    /// No fsync returns before this time.
    pub fn stall_until(&self, end: Instant) {
        self.state.lock().unwrap().stalled_until = end;
    }

    /// Returns the number of fsyncs that have begun.
    pub fn fsyncs(&self) -> u64 {
        self.state.lock().unwrap().fsyncs
    }

    /// Takes over the fsyncs of the calling thread and of everything that it starts, for good.
    /// It neither allocates nor locks, so it may run between `fork` and `exec`.
    pub fn attach(&self) -> io::Result<()> {
        let listener = install_filter()?;
        let descriptors = [listener.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&self.filters, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        Ok(())
    }
}

/// Returns the descriptor on which the kernel reports the calling thread's fsyncs.
fn install_filter() -> io::Result<OwnedFd> {
    let step = |code: u32, k, jt| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let skip_if = |call, steps| step(libc::BPF_JMP | libc::BPF_JEQ, call as u32, steps);
    let mut steps = [
        // The number of the system call is the first field of `seccomp_data`.
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_fsync, 2),
        skip_if(libc::SYS_fdatasync, 1),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        step(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // As on a real disk, a signal must not restart the wait. Go sends many. This needs Linux 5.19.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;

    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: `program` and its steps outlive the call, which copies them.
    let listener = unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    };
    if listener < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: The call has returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) })
}

fn serve(filters: &UnixStream, state: &Mutex<State>) -> io::Result<()> {
    let mut listeners: Vec<Rc<OwnedFd>> = Vec::new();
    let mut calls: VecDeque<Call> = VecDeque::new();
    let time_left = |call: &Call| {
        let state = state.lock().unwrap();
        (call.began + state.fsync_time).max(state.stalled_until) - Instant::now()
    };
    loop {
        while let Some(call) = calls.pop_front_if(|call| time_left(call).is_zero()) {
            call.complete();
        }

        let wait = calls.front().map(|call| Timespec::try_from(time_left(call)));
        let descriptors = listeners.iter().map(|it| it.as_fd()).chain([filters.as_fd()]);
        let mut polled =
            Vec::from_iter(descriptors.map(|it| PollFd::from_borrowed_fd(it, PollFlags::IN)));
        match poll(&mut polled, wait.transpose().map_err(io::Error::other)?.as_ref()) {
            Err(rustix::io::Errno::INTR) => continue,
            result => result?,
        };
        let mut events = Vec::from_iter(polled.iter().map(PollFd::revents)).into_iter();

        listeners.retain(|listener| {
            let event = events.next().unwrap_or(PollFlags::empty());
            if event.contains(PollFlags::IN)
                && let Some(call) = Call::receive(listener)
            {
                state.lock().unwrap().fsyncs += 1;
                calls.push_back(call);
            }
            // The kernel hangs up when the last thread with this filter has ended.
            !event.contains(PollFlags::HUP)
        });
        if events.any(|event| !event.is_empty()) {
            let Some(listener) = receive_listener(filters)? else { return Ok(()) };
            listeners.push(Rc::new(listener));
        }
    }
}

/// Returns `None` if the socket is closed.
fn receive_listener(filters: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(filters, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    Ok(control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    }))
}

impl Call {
    /// Returns `None` if a signal has ended the call since the kernel reported it.
    fn receive(listener: &Rc<OwnedFd>) -> Option<Self> {
        // SAFETY: The structure has only integers, and the kernel requires all of them to be zero.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        let request = libc::SECCOMP_IOCTL_NOTIF_RECV;
        // SAFETY: This request writes one `seccomp_notif`.
        let result = unsafe { libc::ioctl(listener.as_raw_fd(), request, &raw mut call) };
        (result == 0).then(|| Self {
            listener: listener.clone(),
            id: call.id,
            began: Instant::now(),
        })
    }

    fn complete(self) {
        let mut success = libc::seccomp_notif_resp { id: self.id, val: 0, error: 0, flags: 0 };
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: This request reads one `seccomp_notif_resp`. It fails only if the caller was
        // killed, and then nobody waits for the result.
        unsafe { libc::ioctl(self.listener.as_raw_fd(), request, &raw mut success) };
    }
}
