//! Formats the changes to an object as a unified diff of its YAML, with secret values masked.

use std::time::Duration;

use boss_proto::{kind::Kind, manifest, v1};
use serde_json::{Map, Value};
use similar::TextDiff;

/// The number of unchanged lines around each change.
const CONTEXT_LINES: usize = 3;
/// Finding the shortest diff can take quadratic time. After this long, a longer diff is returned.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// One side of a diff.
#[derive(Debug, Clone, Copy)]
pub struct Side<'a> {
    /// The object, or `None` if it did not exist.
    pub object: Option<&'a v1::Object>,
    /// The label of this side, such as "revision 12".
    pub label: &'a str,
}

/// Returns the diff, which is empty if nothing changed. For Secrets it shows which keys changed,
/// but no values.
#[must_use]
pub fn diff(before: Side<'_>, after: Side<'_>) -> String {
    let Some(key) = before.object.or(after.object).and_then(v1::Object::key) else {
        return String::new();
    };
    let [mut old, mut new] = [before, after].map(|side| side.object.map(manifest::to_value));
    if key.kind == Kind::Secret {
        mask(data_of(&mut old), data_of(&mut new));
    }
    let [old, new] =
        [old, new].map(|value| value.as_ref().map(manifest::value_to_yaml).unwrap_or_default());
    let header = |side: Side<'_>| match side.object {
        Some(_) => format!("{}/{} {}", key.kind.plural(), key.name, side.label),
        None => "/dev/null".to_owned(),
    };
    let diff = TextDiff::configure().timeout(SEARCH_TIMEOUT).diff_lines(&old, &new);
    diff.unified_diff()
        .context_radius(CONTEXT_LINES)
        .header(&header(before), &header(after))
        .to_string()
}

fn data_of(secret: &mut Option<Value>) -> Option<&mut Map<String, Value>> {
    secret.as_mut()?.get_mut("data")?.as_object_mut()
}

/// Replaces secret values with placeholders that show whether they changed.
fn mask(old: Option<&mut Map<String, Value>>, new: Option<&mut Map<String, Value>>) {
    let mut empty_old = Map::new();
    let mut empty_new = Map::new();
    let old = old.unwrap_or(&mut empty_old);
    let new = new.unwrap_or(&mut empty_new);
    for (key, value) in new.iter_mut() {
        let is_same = old.get(key).is_none_or(|before| before == value);
        *value = Value::from(if is_same { "(hidden)" } else { "(hidden, changed)" });
    }
    old.values_mut().for_each(|value| *value = Value::from("(hidden)"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(yaml: &str) -> v1::Object {
        manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{yaml}")).unwrap().remove(0)
    }

    fn diff_of(before: Option<&v1::Object>, after: Option<&v1::Object>) -> String {
        diff(Side { object: before, label: "before" }, Side { object: after, label: "after" })
    }

    #[test]
    fn changed_lines_are_shown_with_context() {
        let map = |value: &str| {
            object(&format!("kind: ConfigMap\nmetadata: {{name: m}}\ndata: {{a: {value}, b: c}}"))
        };
        let text = diff_of(Some(&map("one")), Some(&map("two")));
        assert!(text.starts_with("--- configmaps/m before\n+++ configmaps/m after\n@@ "), "{text}");
        assert!(text.contains("\n-  a: one\n+  a: two\n   b: c\n"), "{text}");
        assert_eq!(diff_of(Some(&map("one")), Some(&map("one"))), "");
    }

    #[test]
    fn created_and_deleted_objects_are_shown_in_full() {
        let map = object("kind: ConfigMap\nmetadata: {name: m}\ndata: {a: one}");
        let created = diff_of(None, Some(&map));
        let deleted = diff_of(Some(&map), None);
        assert!(
            created.starts_with("--- /dev/null\n+++ configmaps/m after\n")
                && created.contains("\n+  a: one\n"),
            "{created}"
        );
        assert!(
            deleted.contains("\n+++ /dev/null\n") && deleted.contains("\n-  a: one\n"),
            "{deleted}"
        );
        assert_eq!(diff_of(None, None), "");
    }

    #[test]
    fn secret_diffs_show_keys_but_no_values() {
        let secret =
            |data: &str| object(&format!("kind: Secret\nmetadata: {{name: s}}\ndata: {{{data}}}"));
        let before = secret("a: b25l, b: dHdv");
        let after = secret("a: b25l, b: c2l4, c: dGVu");
        let text = diff_of(Some(&before), Some(&after));
        assert!(
            text.contains(
                "\n   a: (hidden)\n-  b: (hidden)\n+  b: (hidden, changed)\n+  c: (hidden)\n"
            ),
            "{text}"
        );
        for text in [text, diff_of(None, Some(&after)), diff_of(Some(&before), None)] {
            assert!(
                ["b25l", "dHdv", "c2l4", "dGVu"].iter().all(|value| !text.contains(value)),
                "{text}"
            );
        }
    }
}
