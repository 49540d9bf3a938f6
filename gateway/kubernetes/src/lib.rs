//! Translates between Kubernetes objects and Boss objects. Pure: no network, storage or clock.
//!
//! The table of differences is [`boss_proto::kubernetes::table`]. It stays in that crate, because its manifest readers
//! accept Kubernetes manifests.
//!
//! ```
//! use boss_kubernetes::{Form, export, import};
//! use boss_proto::kind::Kind;
//! use serde_json::json;
//!
//! let form = Form::preferred(Kind::Service);
//! let ports = json!([{"port": 80, "targetPort": 8080}]);
//! let service = json!({"metadata": {"name": "web"}, "spec": {"ports": ports}});
//! let imported = import(service, form)?;
//! assert_eq!(export(&imported.object, form)["spec"]["ports"], ports);
//! # Ok::<(), boss_kubernetes::ImportError>(())
//! ```

mod aggregation;
pub mod apply;
mod autoscaler_v1;
mod change;
pub mod columns;
pub mod custom;
mod events_v1;
mod export;
mod form;
mod import;
pub mod jsonpath;
pub mod last_applied;
pub mod openapi;
pub mod openapi_v2;
pub mod patch;
mod pod_spec;
pub mod preserved;
mod scale;
mod schema;
mod secret;
pub mod table;
#[cfg(test)]
mod tests;
mod view;

pub use self::{
    change::{Changed, Edit, change, change_status},
    export::{export, export_metadata, pull_policy},
    form::{Form, is_built_in_group},
    import::{ImportError, Imported, import, import_applied},
    pod_spec::{default_service_account, fill_applied, reuse_pod_spec},
    scale::{change_scale, export_scale},
    view::view,
};
