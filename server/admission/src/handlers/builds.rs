//! The admission handlers of builds, their cache and image tags.

use boss_proto::{builds, intent::NetworkMode, key::Key, kind::Kind, v1};
use boss_raft_state::rbac::Attributes;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{Report, validate::build};

/// The annotation `SNAPSHOT_UID USER`: who has chosen the snapshot of an ImageTag.
const TAGGED_BY: &str = "boss.dev/tagged-by";

impl Handler for v1::Build {
    /// Unlike other pods, steps have a network by default: most of them download packages.
    fn mutate(&mut self, _request: &Request<'_>, _report: &mut Report) {
        let template = self.spec.get_or_insert_default().template.get_or_insert_default();
        let pod = template.spec.get_or_insert_default();
        let network = pod.network.get_or_insert_default();
        if network.mode.is_empty() && !pod.host_network {
            network.mode = NetworkMode::Nat.to_string();
        }
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        if let Some(spec) = &self.spec {
            build::check(spec, report);
        }
        if request.old::<Self>().is_some_and(|old| old.spec != self.spec) {
            report.add("spec", "cannot change", "start another build");
        }
    }

    /// The controller acts for the author: it runs pods, reads any snapshot that the Dockerfile
    /// names, and writes the tags.
    fn authorize(&self, request: &Request<'_>) -> Result<(), Refusal> {
        if !request.is_create {
            return Ok(());
        }
        require(request, "create", Kind::Pod, "")?;
        require(request, "get", Kind::PodSnapshot, "")?;
        let images = self.spec.iter().flat_map(|spec| &spec.tags);
        for name in images.filter_map(|image| builds::tag_name(image)) {
            require(request, "create", Kind::ImageTag, &name)?;
            require(request, "update", Kind::ImageTag, &name)?;
        }
        Ok(())
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        require_server(request, "the status of a build")
    }
}

impl Handler for v1::BuildCacheEntry {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        require_server(request, "the build cache")
    }
}

impl Handler for v1::ImageIndex {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        require_server(request, "the index of an image")
    }
}

impl Handler for v1::ImageTag {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        record_author(self, request);
        require(request, "get", Kind::PodSnapshot, &self.spec.get_or_insert_default().snapshot_name)
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        let Some(spec) = &self.spec else { return };
        build::check_image_name("spec.image", &spec.image, report);
        if let Some(name) = builds::tag_name(&spec.image).filter(|name| *name != request.key.name) {
            report.add("metadata.name", "does not match spec.image", format!("use {name}"));
        }
        let snapshot = Key::new(Kind::PodSnapshot, &*request.key.namespace, &*spec.snapshot_name);
        let is_changed = request.old::<Self>().is_none_or(|old| old.spec != self.spec);
        if is_changed && request.context.view.get(&snapshot).is_none() {
            let problem = format!("{snapshot} does not exist");
            report.add("spec.snapshotName", problem, "see `bossctl get snapshots`");
        }
    }
}

/// A write that changes the spec or the annotation makes the caller the author.
fn record_author(tag: &mut v1::ImageTag, request: &Request<'_>) {
    fn recorded(tag: &v1::ImageTag) -> Option<&String> {
        tag.metadata.as_ref()?.annotations.get(TAGGED_BY)
    }
    let old = request.old::<v1::ImageTag>();
    if old.is_some_and(|old| old.spec == tag.spec && recorded(old) == recorded(tag)) {
        return;
    }
    let name = tag.spec.as_ref().map_or("", |spec| spec.snapshot_name.as_str());
    let snapshot = Key::new(Kind::PodSnapshot, &*request.key.namespace, name);
    let uid =
        request.context.view.get(&snapshot).map_or("", |record| record.metadata().uid.as_str());
    let author = format!("{uid} {}", request.context.identity.username);
    tag.metadata.get_or_insert_default().annotations.insert(TAGGED_BY.to_owned(), author);
}

fn require(request: &Request<'_>, verb: &str, kind: Kind, name: &str) -> Result<(), Refusal> {
    let key = Key::new(kind, &*request.key.namespace, name);
    request.context.authorize(&Attributes::for_object(verb, &key))
}

pub(super) fn require_server(request: &Request<'_>, subject: &str) -> Result<(), Refusal> {
    if request.context.is_server() {
        return Ok(());
    }
    Err(Refusal::Forbidden { reason: format!("{subject} is written by the servers only") })
}
