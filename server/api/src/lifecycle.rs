//! The service that lists the events of the life cycle log.

use boss_proto::{
    key::Key,
    kind::Kind,
    lifecycle::EventType,
    v1::{ListLifecycleEventsRequest, lifecycle_events_server::LifecycleEvents},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::{auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_registry::{
    lifecycle::{LifecycleLog, Page, Query},
    reads::{Consistency, Reads, parse_selection},
};
use tonic::{Request, Response, Status};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// Serves the life cycle log.
pub(crate) struct LifecycleService {
    pub(crate) reads: Reads,
    pub(crate) log: LifecycleLog,
}

impl LifecycleService {
    async fn query(
        &self,
        identity: &Identity,
        request: ListLifecycleEventsRequest,
    ) -> Result<Page, Error> {
        let ListLifecycleEventsRequest { namespace, sandbox, mut types, .. } = request;
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(&view, identity, &Attributes::for_collection("list", Kind::Pod, &namespace))?;
        let namespace_uid = view
            .get(&Key::cluster(Kind::Namespace, &*namespace))
            .map(|record| record.uid().to_string())
            .ok_or_else(|| Error::NotFound(format!("namespace {namespace:?} does not exist")))?;
        if let Some(error) = types.iter().find_map(|name| name.parse::<EventType>().err()) {
            return Err(Error::invalid("types", error.to_string(), ""));
        }
        types.sort_unstable();
        types.dedup();
        let limit = match request.limit as usize {
            0 => LIMIT_DEFAULT,
            limit @ 1..=LIMIT_MAX => limit,
            _ => return Err(Error::invalid("limit", format!("exceeds {LIMIT_MAX}"), "use pages")),
        };
        if !sandbox.is_empty() && boss_proto::labels::check_dns_name(&sandbox).is_err() {
            return Ok(Page::default());
        }
        let query = Query {
            namespace_uid,
            sandboxes: Vec::from_iter((!sandbox.is_empty()).then_some(sandbox)),
            labels: parse_selection("Pod", &request.label_selector, "")?.1.labels,
            types,
            newest_first: request.newest_first,
            from_revision: request.from_revision,
            limit,
        };
        self.log.query(query).await
    }
}

#[boss_service::grpc_service]
impl LifecycleEvents for LifecycleService {
    async fn list(
        &self,
        request: Request<ListLifecycleEventsRequest>,
    ) -> Result<Response<Page>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.query(&identity, request.into_inner()).await?))
    }
}
