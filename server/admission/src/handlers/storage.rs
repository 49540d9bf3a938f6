//! The admission handlers of ConfigMaps, Secrets, volume claims, StorageClasses and
//! StorageSnapshots.

use boss_proto::v1;
use boss_server_access::error::Refusal;

use super::{Handler, Request};
use crate::{
    Report,
    validate::{basic_kinds, secret, storage},
};

impl Handler for v1::ConfigMap {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        basic_kinds::check_config_map(self, report);
    }
}

impl Handler for v1::Secret {
    fn prepare(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        request.context.fill_token_account(request.key, request.old(), self);
        Ok(())
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        secret::check(self, report);
        if let Some(old) = request.old::<Self>() {
            if old.r#type != self.r#type {
                report.add("type", "cannot change", "delete the secret and create another one");
            }
            request.context.check_immutable(request.key, old, self, request.manager, report);
        }
    }
}

impl Handler for v1::PersistentVolumeClaim {
    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        request.context.fill_claim(request.old(), self, report);
        if request.is_create {
            request.context.check_data_source(request.key, self, report)?;
        }
        Ok(())
    }

    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        storage::check_claim(self, report);
        if let Some(old) = request.old::<Self>() {
            storage::check_change(old, self, report);
        }
    }

    fn finalize(&mut self, request: &Request<'_>) {
        if request.is_create {
            request.context.warn_about_claims(std::slice::from_ref(self), |_| "spec".to_owned());
        }
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        if let Some(old) = request.old::<Self>() {
            request.context.keep_claim_status(old, self);
        }
        Ok(())
    }
}

impl Handler for v1::StorageClass {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        storage::check_class(self, report);
    }
}

impl Handler for v1::StorageSnapshot {
    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        request.context.bind_storage_snapshot(request.key, request.old(), self, report)
    }

    fn admit_status(&mut self, request: &Request<'_>, _report: &mut Report) -> Result<(), Refusal> {
        request.context.check_snapshot_status()
    }
}
