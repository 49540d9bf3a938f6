//! The arguments of `bossctl wait`.

use std::{path::PathBuf, str::FromStr};

use bossctl_runtime::output::Path;
use clap::Args;

/// The objects to wait for, and the goal.
#[derive(Debug, Clone, Args)]
pub struct Wait {
    /// KIND NAME..., or KIND/NAME...; KIND alone with --selector, --field-selector or --all; without --for, names of pods
    #[arg(required_unless_present = "files", value_name = "KIND NAME...")]
    pub references: Vec<String>,
    /// Use the objects in these manifests
    #[arg(short, long = "filename", value_name = "FILE", requires = "goal", conflicts_with_all = ["references", "labels", "fields", "all"])]
    pub files: Vec<PathBuf>,
    /// condition=NAME[=VALUE], jsonpath=PATH[=VALUE], delete or create, within --timeout. Without it, wait for pods to exit and
    /// print their exit codes; then there is no default timeout
    #[arg(long = "for", value_name = "GOAL")]
    pub goal: Option<Goal>,
    /// Label selector: app=web,tier!=db
    #[arg(short = 'l', long = "selector", value_name = "LABELS", requires = "goal")]
    pub labels: Option<String>,
    /// Field selector: status.phase=Pending
    #[arg(long = "field-selector", value_name = "FIELDS", requires = "goal")]
    pub fields: Option<String>,
    /// Select all objects of the kind in the namespace
    #[arg(long, requires = "goal")]
    pub all: bool,
    /// Select across all namespaces
    #[arg(short = 'A', long, requires = "goal")]
    pub all_namespaces: bool,
}

/// The state that `wait` waits for.
#[derive(Debug, Clone, PartialEq)]
pub enum Goal {
    /// The object exists.
    Create,
    /// The object is deleted.
    Delete,
    /// A status condition has this value.
    Condition {
        /// The condition's type.
        name: String,
        /// The expected status: True, False or Unknown.
        value: String,
    },
    /// A field exists and, if a value is given, equals it.
    Path {
        /// The JSONPath of the field.
        path: Path,
        /// The expected value.
        value: Option<String>,
    },
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (form, rest) = text.split_once('=').unwrap_or((text, ""));
        match (form, rest) {
            ("create", "") => Ok(Self::Create),
            ("delete", "") => Ok(Self::Delete),
            ("condition", rest) if !rest.is_empty() => {
                let (name, value) = rest.split_once('=').unwrap_or((rest, "True"));
                Ok(Self::Condition { name: name.to_owned(), value: value.to_owned() })
            }
            ("jsonpath", rest) if !rest.is_empty() => {
                // An equals sign inside of braces belongs to the path.
                let (path, value) = match rest.rsplit_once("}=") {
                    Some((path, value)) => (format!("{path}}}"), Some(value)),
                    None if rest.ends_with('}') => (rest.to_owned(), None),
                    None => match rest.split_once('=') {
                        Some((path, value)) => (path.to_owned(), Some(value)),
                        None => (rest.to_owned(), None),
                    },
                };
                let value = value.map(|value| value.trim_matches(['"', '\'']).to_owned());
                Ok(Self::Path { path: Path::parse(&path)?, value })
            }
            _ => Err("use condition=NAME[=VALUE], jsonpath=PATH[=VALUE], delete or create".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_written_as_for_kubectl() {
        let condition = |name: &str, value: &str| {
            Ok(Goal::Condition { name: name.to_owned(), value: value.to_owned() })
        };
        assert_eq!("condition=Ready".parse(), condition("Ready", "True"));
        assert_eq!("condition=Ready=false".parse(), condition("Ready", "false"));
        let path = Path::parse(".status.phase").unwrap();
        for text in ["jsonpath={.status.phase}=Running", "jsonpath=.status.phase='Running'"] {
            let value = Some("Running".to_owned());
            assert_eq!(text.parse(), Ok(Goal::Path { path: path.clone(), value }), "{text}");
        }
        let filtered = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
        assert!(matches!(filtered.parse(), Ok(Goal::Path { value: None, .. })));
        for text in ["", "condition=", "deleted", "delete=x", "jsonpath={.a"] {
            assert!(text.parse::<Goal>().is_err(), "{text}");
        }
    }
}
