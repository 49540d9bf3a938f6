//! The signals of sandboxes, which have Linux's numbers whatever system the client runs on.

/// The names of the signals from 1 on.
const NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT \
                     CHLD CONT STOP TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

/// Returns the number of a signal, given its uppercase name without `SIG`.
#[must_use]
pub fn number(name: &str) -> Option<u32> {
    NAMES.split(' ').zip(1..).find_map(|(known, number)| (known == name).then_some(number))
}

#[cfg(test)]
mod tests {
    #[test]
    fn signals_have_their_linux_numbers() {
        let numbers = ["USR1", "STOP", "SYS", ""].map(super::number);
        assert_eq!(numbers, [Some(10), Some(19), Some(31), None]);
    }
}
