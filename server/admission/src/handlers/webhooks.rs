//! The admission handlers of webhook configurations and APIServices.

use boss_proto::v1;

use super::{Handler, Request};
use crate::{Report, validate::webhook};

impl Handler for v1::MutatingWebhookConfiguration {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        webhook::check(&self.webhooks, true, report);
    }
}

impl Handler for v1::ValidatingWebhookConfiguration {
    fn validate(&self, _request: &Request<'_>, report: &mut Report) {
        webhook::check(&self.webhooks, false, report);
    }
}

impl Handler for v1::ApiService {
    fn validate(&self, request: &Request<'_>, report: &mut Report) {
        webhook::check_api_service(&request.key.name, self, report);
    }
}
