//! Expands `$(NAME)` in the commands, arguments and variables of containers, as Kubernetes does.
//! Pure: no I/O.

use std::collections::BTreeMap;

/// The `PATH` used unless the image or the pod sets one.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Builds a container's environment. Each variable in `declared` can refer to earlier ones. The
/// `start_values` can be referenced everywhere and take precedence.
#[must_use]
pub fn environment<'a>(
    declared: &[(String, String)],
    start_values: impl Iterator<Item = (&'a String, &'a String)>,
) -> BTreeMap<String, String> {
    let start_values: BTreeMap<String, String> =
        start_values.map(|(name, value)| (name.clone(), value.clone())).collect();
    let mut variables = start_values.clone();
    for (name, value) in declared {
        let value = expand(value, &variables);
        variables.insert(name.clone(), value);
    }
    variables.extend(start_values);
    variables
}

/// Replaces `$(NAME)` with its value. An unknown name is left as it is, and `$$` is a literal
/// dollar sign.
#[must_use]
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(position) = rest.find('$') {
        let (before, tail) = rest.split_at(position);
        expanded.push_str(before);
        let (replacement, consumed) = match tail.as_bytes().get(1) {
            Some(b'$') => ("$", 2),
            Some(b'(') => match tail.find(')') {
                Some(end) => {
                    let value = variables.get(&tail[2..end]);
                    (value.map_or(&tail[..=end], String::as_str), end + 1)
                }
                None => (&tail[..2], 2),
            },
            _ => ("$", 1),
        };
        expanded.push_str(replacement);
        rest = &tail[consumed..];
    }
    expanded.push_str(rest);
    expanded
}

/// Escapes `text` so that expansion returns it unchanged.
#[must_use]
pub fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_owned_pairs(variables: &[(&str, &str)]) -> Vec<(String, String)> {
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn known_names_are_expanded_and_everything_else_is_unchanged() {
        let known = to_owned_pairs(&[("A", "1"), ("B", "$(A)")]).into_iter().collect();
        for (text, expected) in [
            ("", ""),
            ("x$(A)y$(B)", "x1y$(A)"),
            ("$(C) $A $( $", "$(C) $A $( $"),
            ("$$(A) $$$(A) $$", "$(A) $1 $"),
            ("größe $(A)", "größe 1"),
        ] {
            assert_eq!(expand(text, &known), expected, "{text}");
        }
        assert_eq!(expand(&escape("$(A) $$ $"), &known), "$(A) $$ $");
    }

    #[test]
    fn variables_can_refer_to_earlier_ones_and_to_start_time_values() {
        let start_values = to_owned_pairs(&[("SECRET", "s"), ("TWICE", "given")]);
        let variables = environment(
            &to_owned_pairs(&[
                ("LATE", "$(URL)"),
                ("URL", "http://$(SECRET)"),
                ("TWICE", "own"),
                ("URL", "$(URL)/x"),
            ]),
            start_values.iter().map(|(name, value)| (name, value)),
        );
        let expected = to_owned_pairs(&[
            ("LATE", "$(URL)"),
            ("SECRET", "s"),
            ("TWICE", "given"),
            ("URL", "http://s/x"),
        ]);
        assert_eq!(variables.into_iter().collect::<Vec<_>>(), expected);
    }
}
