//! Validation of Secrets. Errors may contain keys, but never values.

use boss_proto::{
    limits::{SECRET_BYTES_MAX, SECRET_TYPE_LEN_MAX},
    size,
    v1::Secret,
};

use super::{Report, basic_kinds::config_key_problem};

pub(crate) fn check(secret: &Secret, report: &mut Report) {
    if secret.sealed.is_some() {
        report.add("sealed", "is set", "remove the field: the servers seal the data");
    }
    for key in secret.string_data.keys() {
        report.add(format!("stringData[{key:?}]"), "is also in data", "keep one of them");
    }
    for key in secret.data.keys() {
        if let Some((problem, hint)) = config_key_problem(key) {
            report.add(format!("data[{key:?}]"), problem, hint);
        }
    }
    let bytes = size::of_secret(secret);
    if bytes > SECRET_BYTES_MAX {
        let problem = format!("has {bytes} bytes in its values, the limit is {SECRET_BYTES_MAX}");
        report.add("data", problem, "store larger data elsewhere, and its key here");
    }
    if secret.r#type.len() > SECRET_TYPE_LEN_MAX
        || !secret.r#type.chars().all(|character| character.is_ascii_graphic())
    {
        report.add(
            "type",
            format!("is not a word of at most {SECRET_TYPE_LEN_MAX} characters"),
            "use Opaque",
        );
    }
}
