//! In which order the containers of a pod begin and end. Pure.
//!
//! Init containers run one after the other, each to its end. Sidecars, which are init containers that stay, have to be up before the
//! next one begins. Then all others run together, except that a postStart hook holds back those after its container; once they are
//! over, sidecars end, the last one first.

use boss_proto::{intent::RestartPolicy, v1};

use crate::agent::engine::lifecycle::Phase;

/// What a container is to its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Runs to its end before the others.
    Init,
    /// Runs beside the others from before their start until after their end.
    Sidecar,
    /// What the pod is for.
    Main,
}

/// How one container stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) role: Role,
    pub(crate) phase: Phase,
    /// It has been up once.
    pub(crate) has_started: bool,
    /// It has ended, and not well.
    pub(crate) has_failed: bool,
    /// It was asked to end, and will not run again.
    pub(crate) is_ending: bool,
    /// Its postStart hook has yet to end.
    pub(crate) holds_back: bool,
}

/// What is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Nothing before something else happens.
    Wait,
    /// These begin.
    Begin(Vec<usize>),
    /// These end.
    End(Vec<usize>),
    /// Nothing of the pod will run any more.
    Over,
}

impl Role {
    /// That of an init container.
    pub(crate) fn of_init(container: &v1::Container) -> Self {
        if container.restart_policy == "Always" { Self::Sidecar } else { Self::Init }
    }

    /// When a container of this role runs again in a pod of this policy.
    pub(crate) fn restart_policy(self, of_pod: RestartPolicy) -> RestartPolicy {
        match (self, of_pod) {
            (Self::Sidecar, _) => RestartPolicy::Always,
            // It has done its work once.
            (Self::Init, RestartPolicy::Always) => RestartPolicy::OnFailure,
            (Self::Init | Self::Main, of_pod) => of_pod,
        }
    }
}

impl Standing {
    fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Waiting | Phase::Ended)
    }

    fn ended_badly(&self) -> bool {
        self.phase == Phase::Ended && self.has_failed
    }
}

/// Looks at the containers of a pod in their order, init containers first. A pod that is given up only ends.
pub(crate) fn next(all: &[Standing], is_given_up: bool) -> Next {
    let mut main = all.iter().filter(|it| it.role == Role::Main);
    let is_done = main.all(|it| it.phase == Phase::Ended);
    let cannot_begin = all.iter().any(|it| it.role != Role::Main && it.ended_badly());
    if is_given_up || is_done || cannot_begin { wind_down(all) } else { sync_pod(all) }
}

fn sync_pod(all: &[Standing]) -> Next {
    let has_begun = all.iter().any(|it| it.role == Role::Main && it.phase != Phase::Waiting);
    let before = all.iter().enumerate().filter(|(_, it)| it.role != Role::Main && !has_begun);
    for (index, it) in before {
        match it.phase {
            Phase::Waiting => return Next::Begin(vec![index]),
            Phase::Ended => {}
            _ if it.role == Role::Sidecar && it.has_started => {}
            _ => return Next::Wait,
        }
    }
    let is_due = |it: &Standing| it.phase == Phase::Waiting && it.role != Role::Init;
    let holder = all.iter().position(|it| it.role == Role::Main && it.holds_back);
    match indices(holder.map_or(all, |holder| &all[..=holder]), is_due) {
        due if due.is_empty() => Next::Wait,
        due => Next::Begin(due),
    }
}

fn wind_down(all: &[Standing]) -> Next {
    if !all.iter().any(Standing::is_active) {
        return Next::Over;
    }
    let served = indices(all, |it| it.is_active() && it.role != Role::Sidecar);
    let due = match served.is_empty() {
        true => indices(all, Standing::is_active).pop().into_iter().collect(),
        false => served,
    };
    // One that is just starting is asked once it runs.
    let is_askable = |index: &usize| all[*index].phase != Phase::Starting && !all[*index].is_ending;
    match due.into_iter().filter(is_askable).collect::<Vec<_>>() {
        due if due.is_empty() => Next::Wait,
        due => Next::End(due),
    }
}

fn indices(all: &[Standing], is_meant: impl Fn(&Standing) -> bool) -> Vec<usize> {
    all.iter().enumerate().filter(|(_, it)| is_meant(it)).map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `i` for an init container, `s` for a sidecar, `m` for another one, each with how it stands: `.` waits, `p` is made ready,
    /// `r` runs, `u` runs and is up, `b` waits to run again, `d` is done, `x` has failed, `e` runs and is asked to end.
    fn standings(words: &str) -> Vec<Standing> {
        let one = |word: &str| {
            let (role, phase) = word.split_at(1);
            let role = match role {
                "i" => Role::Init,
                "s" => Role::Sidecar,
                _ => Role::Main,
            };
            let of = |phase| Standing {
                role,
                phase,
                has_started: false,
                has_failed: false,
                is_ending: false,
                holds_back: false,
            };
            match phase {
                "." => of(Phase::Waiting),
                "p" => of(Phase::Preparing),
                "t" => of(Phase::Starting),
                "r" => of(Phase::Running),
                "u" => Standing { has_started: true, ..of(Phase::Running) },
                "b" => Standing { has_started: true, ..of(Phase::BackingOff) },
                "d" => of(Phase::Ended),
                "x" => Standing { has_failed: true, ..of(Phase::Ended) },
                "e" => Standing { has_started: true, is_ending: true, ..of(Phase::Running) },
                other => panic!("{other}"),
            }
        };
        words.split(' ').map(one).collect()
    }

    #[track_caller]
    fn check(words: &str, expected: &Next) {
        assert_eq!(next(&standings(words), false), *expected, "{words}");
    }

    #[test]
    fn init_containers_run_one_after_the_other_and_then_all_others() {
        check("i. i. m. m.", &Next::Begin(vec![0]));
        check("ir i. m. m.", &Next::Wait);
        check("ib i. m. m.", &Next::Wait);
        check("id i. m. m.", &Next::Begin(vec![1]));
        check("id id m. m.", &Next::Begin(vec![2, 3]));
        check("id id mr mb", &Next::Wait);
        check("m.", &Next::Begin(vec![0]));
    }

    #[test]
    fn a_sidecar_has_to_be_up_before_the_next_one_begins() {
        check("s. i. m.", &Next::Begin(vec![0]));
        check("sr i. m.", &Next::Wait);
        check("su i. m.", &Next::Begin(vec![1]));
        check("su id m.", &Next::Begin(vec![2]));
        // One that has been up may fail, and hold up nobody.
        check("sb id m.", &Next::Begin(vec![2]));
    }

    #[test]
    fn sidecars_end_after_the_others_the_last_one_first() {
        check("su su mr md", &Next::Wait);
        check("su su md mx", &Next::End(vec![1]));
        check("su se md mx", &Next::Wait);
        check("su sx md mx", &Next::End(vec![0]));
        check("sd sx md mx", &Next::Over);
        check("st md", &Next::Wait);
    }

    #[test]
    fn nothing_begins_after_an_init_container_that_has_failed_for_good() {
        check("su ix i. m.", &Next::End(vec![0]));
        check("sx ix i. m.", &Next::Over);
    }

    #[test]
    fn a_container_that_an_earlier_agent_had_not_begun_begins_beside_the_others() {
        check("id mu m.", &Next::Begin(vec![2]));
        check("i. mu", &Next::Wait);
    }

    #[test]
    fn a_pod_that_is_given_up_ends_its_sidecars_last() {
        let given_up = |words: &str| next(&standings(words), true);
        assert_eq!(given_up("su mr mb m."), Next::End(vec![1, 2]));
        assert_eq!(given_up("su me md m."), Next::Wait);
        assert_eq!(given_up("su mx md m."), Next::End(vec![0]));
        assert_eq!(given_up("sx mx md m."), Next::Over);
        assert_eq!(given_up("m."), Next::Over);
    }

    #[test]
    fn an_init_container_runs_again_until_it_was_done_once() {
        use RestartPolicy::{Always, Never, OnFailure};
        for (role, of_pod, expected) in [
            (Role::Init, Always, OnFailure),
            (Role::Init, Never, Never),
            (Role::Sidecar, Never, Always),
            (Role::Main, Always, Always),
        ] {
            assert_eq!(role.restart_policy(of_pod), expected, "{role:?} {of_pod:?}");
        }
    }
}
