//! Builds the query of a list, a watch or a deletecollection from its selectors.

use boss_client::Query;
use boss_proto::{
    key::Key,
    kind::Kind,
    selector::{Field, FieldSelector},
};

use super::request::Params;

/// Field selectors that kubectl sends with every search for events. Boss's events lack these
/// fields; the kind and the uid identify the object.
const IGNORED_EVENT_FIELDS: [&str; 3] =
    ["involvedObject.apiVersion=", "involvedObject.resourceVersion=", "involvedObject.fieldPath="];

/// Builds the query. The server validates the selectors.
pub(super) fn query(collection: &Key, params: &Params) -> Query {
    Query::all(collection.kind)
        .in_namespace(&*collection.namespace)
        .labels(params.get("labelSelector").unwrap_or_default())
        .fields(field_selector(collection.kind, params.get("fieldSelector").unwrap_or_default()))
}

/// Drops empty terms, as Kubernetes does, and translates the field names of `events.k8s.io`.
fn field_selector(kind: Kind, text: &str) -> String {
    let renamed =
        [("regarding.", "involvedObject."), ("reportingController", "reportingComponent")];
    let translate = |term: &str| {
        let core = renamed
            .iter()
            .find_map(|(name, core)| Some(format!("{core}{}", term.strip_prefix(name)?)));
        core.filter(|_| kind == Kind::Event).unwrap_or_else(|| term.to_owned())
    };
    text.split(',').filter(|term| !term.is_empty()).map(translate).collect::<Vec<_>>().join(",")
}

/// Builds the query for a read. It may select more than was requested, so it must not be used to
/// delete.
pub(super) fn read_query(collection: &Key, params: &Params) -> Query {
    let mut query = query(collection, params);
    if query.kind == Kind::Event {
        let is_ignored =
            |term: &&str| IGNORED_EVENT_FIELDS.iter().any(|field| term.starts_with(field));
        query.fields =
            query.fields.split(',').filter(|term| !is_ignored(term)).collect::<Vec<_>>().join(",");
    }
    // The server authorizes a watch of one object by its name.
    if let Ok(selector) = FieldSelector::parse(query.kind, &query.fields) {
        selector.exact(Field::Name).unwrap_or_default().clone_into(&mut query.name);
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_leave_out_the_fields_that_events_lack() {
        let events = Key::new(Kind::Event, "default", "");
        let params = Params::parse("fieldSelector=involvedObject.apiVersion=v1,metadata.name=a");
        let read = read_query(&events, &params);
        assert_eq!((&*read.fields, &*read.name), ("metadata.name=a", "a"));
        assert_eq!(query(&events, &params).fields, "involvedObject.apiVersion=v1,metadata.name=a");
    }
}
