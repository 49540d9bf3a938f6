//! Checks whether the node can reclaim the memory of idle sandboxes, and what its swap may hold.

use std::path::Path;

use boss_base::swap::Swap;

use super::{Check, Finding};

pub(super) const NAME: &str = "swap";
const GUIDE: &str = "see docs/operate/memory.md";

pub(super) fn check() -> Finding {
    evaluate(&Swap::read(), Path::new("/sys/fs/cgroup/cgroup.controllers").exists())
}

fn evaluate(swap: &Swap, has_cgroup_v2: bool) -> Finding {
    let check = Check(NAME);
    let unencrypted = swap.unencrypted.join(", ");
    let encrypt = format!("replace it with zram, or encrypt it through /etc/crypttab; {GUIDE}");
    if swap.total_bytes == 0 {
        check.skipped(
            "without swap, idle sandboxes keep their memory",
            format!("to fit more sandboxes, enable zram (package systemd-zram-generator) or encrypted swap; {GUIDE}"),
        )
    } else if unencrypted.is_empty() {
        check.ok(format!("{} MiB, encrypted or in memory", swap.total_bytes >> 20))
    } else if has_cgroup_v2 {
        check.skipped(
            format!("{unencrypted} is not encrypted, so pods with Secrets are never swapped"),
            encrypt,
        )
    } else {
        check.warning(
            format!("{unencrypted} is not encrypted, and cgroup v1 cannot keep Secrets out of it"),
            encrypt,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Status, *};

    #[test]
    fn only_swap_that_secrets_can_reach_is_a_warning() {
        let encrypted = Swap { total_bytes: 1 << 30, ..Swap::default() };
        let plain = Swap { unencrypted: vec!["/swapfile".into()], ..encrypted.clone() };
        assert_eq!(evaluate(&Swap::default(), true).status, Status::Skipped);
        assert_eq!(evaluate(&encrypted, false).status, Status::Ok);
        assert_eq!(evaluate(&plain, true).status, Status::Skipped);
        assert_eq!(evaluate(&plain, false).status, Status::Warning);
    }
}
