//! Reports whether a deliberate bug is enabled. Tests of this crate can enable one per thread in
//! any build; all other code uses [`boss_base::bugs`].

pub(crate) use boss_base::bugs::Bug;
#[cfg(not(test))]
pub(crate) use boss_base::bugs::on;

#[cfg(test)]
pub(crate) use testing::{except, on, with};

#[cfg(test)]
mod testing {
    use std::cell::Cell;

    use super::Bug;

    thread_local! {
        static ENABLED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    pub(crate) fn on(bug: Bug) -> bool {
        ENABLED.get() == Some(bug) || boss_base::bugs::on(bug)
    }

    /// Restores the previously enabled bug on drop, even after a panic.
    struct RestoreGuard(Option<Bug>);

    impl Drop for RestoreGuard {
        fn drop(&mut self) {
            ENABLED.set(self.0);
        }
    }

    /// Runs the closure with the bug enabled on this thread.
    pub(crate) fn with<T>(bug: Bug, run: impl FnOnce() -> T) -> T {
        let _restore = RestoreGuard(ENABLED.replace(Some(bug)));
        run()
    }

    /// Runs the closure with the bug disabled on this thread.
    pub(crate) fn except(bug: Bug, run: impl FnOnce()) {
        let enabled = ENABLED.get();
        let _restore =
            RestoreGuard(ENABLED.replace(enabled.filter(|enabled_bug| *enabled_bug != bug)));
        run();
    }
}
