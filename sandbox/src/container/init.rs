//! Process 1 of a container: takes in orphans, passes signals on to the program, and ends with the container. It is a fork of
//! the monitor that has let go of everything.

use std::{io, os::fd::OwnedFd};

use nix::sys::{
    prctl,
    signal::{SigSet, Signal, kill},
    signalfd::SignalFd,
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
    process::{Pid, PidfdFlags, WaitOptions, pidfd_open, wait},
};

use super::fork::Teller;
use crate::title;

/// Process 1 starts nobody, so the next one in its namespace is the program.
const PROGRAM: i32 = 2;

/// What `ps` shows in the container: not the host's path of the sandbox.
pub(super) fn change_name() -> io::Result<()> {
    prctl::set_name(c"boss-init")?;
    title::set(&["boss-init".as_ref()])
}

/// Serves until the container is over: somebody outside has said so, and the program has ended. Programs come when the
/// teller is closed: they could look at whatever of the host is still open then.
pub(super) fn serve(teller: Teller) -> i32 {
    teller.close_everything_else();
    let signals = take_signals();
    drop(teller);
    match signals.and_then(|signals| pass_on(&signals)) {
        Ok(()) => 0,
        Err(_) => 1,
    }
}

fn take_signals() -> io::Result<SignalFd> {
    let all = SigSet::all();
    all.thread_set_mask()?;
    Ok(SignalFd::new(&all)?)
}

fn pass_on(signals: &SignalFd) -> io::Result<()> {
    let mut awaited = None;
    loop {
        if let Some(program) = &awaited
            && ends_before_a_signal(program, signals)?
        {
            return Ok(());
        }
        let Some(told) = signals.read_signal()? else { continue };
        let signal = i32::try_from(told.ssi_signo).ok().and_then(|it| Signal::try_from(it).ok());
        match signal {
            Some(Signal::SIGCHLD) => while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {},
            // Who is in no process namespace of ours has no number in it.
            Some(Signal::SIGTERM) if told.ssi_pid == 0 => {
                // All get it at half of the grace period, and when the machine goes down. Our end would kill the program.
                let Some(program) = open_program() else { return Ok(()) };
                awaited = Some(program);
            }
            // The program may be about to start, or over: then there is nobody to tell.
            Some(signal) => drop(kill(nix::unistd::Pid::from_raw(PROGRAM), signal)),
            None => {}
        }
    }
}

/// None when it has ended.
fn open_program() -> Option<OwnedFd> {
    pidfd_open(Pid::from_raw(PROGRAM)?, PidfdFlags::empty()).ok()
}

fn ends_before_a_signal(program: &OwnedFd, signals: &SignalFd) -> io::Result<bool> {
    let mut both = [PollFd::new(program, PollFlags::IN), PollFd::new(signals, PollFlags::IN)];
    retry_on_intr(|| poll(&mut both, None))?;
    Ok(!both[0].revents().is_empty())
}
