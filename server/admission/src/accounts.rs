//! Defaults that a pod inherits from its service account.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Pod, ServiceAccount},
};

use super::AdmissionContext;

impl AdmissionContext<'_> {
    /// Copies the image pull secrets and the token automount setting to a new pod that does not set
    /// them.
    pub(super) fn fill_from_account(&self, key: &Key, pod: &mut Pod) {
        let Some(spec) = pod.spec.as_mut().filter(|spec| !spec.service_account_name.is_empty())
        else {
            return;
        };
        let account = Key::new(Kind::ServiceAccount, &*key.namespace, &*spec.service_account_name);
        let stored = self.view.get(&account);
        let Some(account) = stored.and_then(|stored| ServiceAccount::from_object(&stored.object))
        else {
            return;
        };
        if spec.image_pull_secrets.is_empty() {
            spec.image_pull_secrets.clone_from(&account.image_pull_secrets);
        }
        if spec.automount_service_account_token.is_none() {
            // Only `false` is copied, because pods get a token by default.
            let disabled = account.automount_service_account_token.filter(|automount| !automount);
            spec.automount_service_account_token = disabled;
        }
    }
}
