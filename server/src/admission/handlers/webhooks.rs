//! The admission handlers of webhook configurations and APIServices.

use boss_proto::v1;

use super::Handler;

impl Handler for v1::MutatingWebhookConfiguration {}
impl Handler for v1::ValidatingWebhookConfiguration {}
impl Handler for v1::ApiService {}
