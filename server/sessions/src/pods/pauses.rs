//! Recognizes that a move, or a hibernation that Boss has chosen, has interrupted a call.

mod input;

use std::sync::Arc;

use boss_proto::{
    hibernation::{self, Availability},
    intent::RunState,
    key::Key,
};
use boss_raft_state::{Record, View};
use boss_server_access::error::Error;

pub(super) use self::input::Input;
use super::{AuthorizedPod, Caller, EXEC, PodRequirement, PodsService, get_pod};
use crate::{
    access::{PodAccess, PodOperation},
    waking::IfHibernated,
};

/// Follows the sandbox of one call through its pauses.
#[derive(Clone)]
pub(super) struct Pauses {
    service: PodsService,
    /// It expects the sandbox id, which a move keeps.
    caller: Caller,
    pod: Key,
    container: String,
    requirement: PodRequirement,
    run: Run,
}

/// Identifies a period in which a sandbox has run without a hibernation or a move.
#[derive(Clone)]
struct Run {
    pod_uid: String,
    transition: Option<(u32, RunState)>,
}

impl Run {
    fn of(view: &View, AuthorizedPod { pod, holder, .. }: &AuthorizedPod) -> Self {
        let transition = view.get(pod).and_then(|record| hibernation::transition(record.pod()?));
        Self { pod_uid: holder.pod_uid.clone(), transition }
    }

    fn has_ended(&self, record: &Record) -> bool {
        record.pod().is_some_and(|pod| {
            record.metadata().uid != self.pod_uid
                || hibernation::transition(pod) != self.transition
                || Availability::of(pod) != Availability::Available
        })
    }
}

impl Pauses {
    pub(super) fn new(
        service: &PodsService,
        authorized: &AuthorizedPod,
        container: &str,
        requirement: PodRequirement,
    ) -> Self {
        let view = service.reads.view();
        let uid = &*authorized.holder.pod_uid;
        let record = view.get(&authorized.pod).filter(|record| record.has_uid(uid));
        let caller = Caller {
            identity: authorized.access.identity(),
            pod_uid: Some(record.map_or(uid, |record| record.stable_uid()).into()),
            if_hibernated: IfHibernated::Fail,
        };
        Self {
            service: service.clone(),
            caller,
            pod: authorized.pod.clone(),
            container: container.to_owned(),
            requirement,
            run: Run::of(&view, authorized),
        }
    }

    pub(super) fn service(&self) -> &PodsService {
        &self.service
    }

    /// Waits until the sandbox runs again, and authorizes the caller for its current pod. Returns
    /// `None` if there was no further pause, or its owner has asked for it.
    pub(super) async fn wait_for_end(&mut self) -> Option<AuthorizedPod> {
        let Self { service, caller, pod, container, requirement, run } = self;
        let view = service.view().await.ok()?;
        run.has_ended(get_pod(&view, pod, caller.pod_uid.as_deref()).ok()?).then_some(())?;
        drop(view);
        let authorized =
            service.authorize_pod(caller.clone(), pod, container, *requirement).await.ok()?;
        *run = Run::of(&service.reads.view(), &authorized);
        Some(authorized)
    }
}

impl PodsService {
    pub(super) async fn is_paused_temporarily(
        &self,
        caller: Caller,
        key: Key,
    ) -> Result<bool, Error> {
        let view = self.view().await?;
        let operation = PodOperation::Interact { subresource: EXEC.subresource, pod: None };
        PodAccess::new(Arc::clone(&caller.identity), key.clone(), operation).check(&view)?;
        let record = get_pod(&view, &key, caller.pod_uid.as_deref())?;
        Ok(record.pod().is_some_and(hibernation::is_paused_temporarily))
    }
}
