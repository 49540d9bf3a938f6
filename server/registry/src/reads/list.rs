//! Serves lists, one page at a time, all pages at one revision.

use std::sync::Arc;

use boss_base::bugs::{self, Bug};
use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    limits::{LIST_PAGE_BYTES_MAX, LIST_PAGE_DEFAULT, LIST_PAGE_MAX},
    selector::{Field, Selector},
};
use boss_raft_state::{Candidates, Record};
use boss_server_access::{auth::Identity, error::read::Error};
use bytes::Bytes;

use super::{
    CollectionAccess, Consistency, Reads, RequestedRevision, historical::HistoricalRead,
    token::Token,
};

/// The framing overhead of each object: a tag and a length.
const FRAME_BYTES: usize = 8;
/// The growth factor of a ResourceQuota, whose computed status repeats each limited resource twice
/// more.
const QUOTA_GROWTH: usize = 3;

/// A request for one object.
#[derive(Debug, Clone)]
pub struct GetQuery {
    /// The object's key.
    pub key: Key,
    /// The required freshness.
    pub consistency: Consistency,
    /// Read the object as of this revision.
    pub at: Option<Revision>,
    /// A subresource whose permission is also sufficient, or an empty string.
    pub subresource: &'static str,
}

/// A request for one page of a list.
#[derive(Debug, Clone)]
pub struct ListQuery {
    /// The kind to list.
    pub kind: Kind,
    /// The namespace, or `None` for all namespaces.
    pub namespace: Option<String>,
    /// The label and field selectors.
    pub selector: Selector,
    /// The maximum number of items. 0 selects the server's default.
    pub limit: usize,
    /// The token from the previous page, or empty for the first page.
    pub page_token: Bytes,
    /// The required freshness.
    pub consistency: Consistency,
    /// List as of this revision. The revision in a page token takes precedence.
    pub at: Option<Revision>,
    /// Count the objects after the page, unless there is a selector.
    pub count_remaining: bool,
}

/// One page of a list.
#[derive(Debug, Clone)]
pub struct Page {
    /// The objects, in key order.
    pub items: Vec<Arc<Record>>,
    /// The revision, which is the same for all pages of the list.
    pub revision: Revision,
    /// The token for the next page. Empty on the last page.
    pub next: Bytes,
    /// The number of objects after this page, or 0 if they were not counted.
    pub remaining: u64,
}

impl Reads {
    /// Returns one page. Current permissions apply, even to a page of an older revision.
    pub async fn list(
        &self,
        identity: &Arc<Identity>,
        mut query: ListQuery,
    ) -> Result<Page, Error> {
        self.hide_api_service(identity, query.kind, &mut query.selector);
        let token = Token::decode(&query.page_token)?;
        let requested = match (&token, query.at) {
            (Some(token), _) => RequestedRevision { field: "pageToken", revision: token.revision },
            (None, at) => {
                RequestedRevision { field: "atRevision", revision: at.unwrap_or_default() }
            }
        };
        let current_view = self.at_least(query.consistency, requested).await?;
        let access = CollectionAccess {
            identity: identity.clone(),
            verb: "list",
            kind: query.kind,
            namespace: query.namespace.clone().unwrap_or_default(),
            name: query.selector.fields.exact(Field::Name).unwrap_or_default().to_owned(),
        };
        access.check(&current_view, &query.selector)?;
        if let Some(token) = &token {
            token.check(&query, current_view.incarnation(), current_view.revision())?;
        }
        let token_revision =
            token.as_ref().map(|token| token.revision).filter(|_| !bugs::on(Bug::PagesDiffer));
        let revision = token_revision.or(query.at).unwrap_or_else(|| current_view.revision());
        // A pinned view is cheapest to read. Without one, any server can reconstruct the revision
        // from the history.
        let view = self.0.pages.find(revision).unwrap_or_else(|| current_view.clone());
        HistoricalRead { current: &current_view, retained: &view, revision }
            .check(identity, access.attributes())?;
        let after = token.map(|token| token.after);
        let candidates = view.candidates_at(
            revision,
            query.kind,
            query.namespace.as_deref(),
            &query.selector,
            after.as_ref(),
        )?;
        let mut page = select(candidates, &query);
        if query.kind == Kind::ResourceQuota {
            page.items
                .iter_mut()
                .for_each(|record| *record = super::with_computed_fields(&view, record, revision));
        }
        if let Some(last) = page.items.last().filter(|_| page.has_more) {
            if view.revision() == revision {
                self.0.pages.pin(&view);
            }
            page.next = Token::new(&query, view.incarnation(), revision, last.key.clone()).encode();
        }
        Ok(Page { items: page.items, revision, next: page.next, remaining: page.remaining })
    }
}

impl ListQuery {
    fn limit(&self) -> usize {
        if self.limit == 0 { LIST_PAGE_DEFAULT } else { self.limit.min(LIST_PAGE_MAX) }
    }
}

struct Selected {
    items: Vec<Arc<Record>>,
    has_more: bool,
    remaining: u64,
    next: Bytes,
}

fn select(candidates: Candidates<'_>, query: &ListQuery) -> Selected {
    let mut selected =
        Selected { items: Vec::new(), has_more: false, remaining: 0, next: Bytes::new() };
    let mut bytes = 0;
    let mut matching = candidates.filter(|record| record.matches(&query.selector));
    for record in matching.by_ref() {
        let growth = if query.kind == Kind::ResourceQuota { QUOTA_GROWTH } else { 1 };
        bytes += record.encoded().len() * growth + FRAME_BYTES;
        if selected.items.len() >= query.limit()
            || (bytes > LIST_PAGE_BYTES_MAX && !selected.items.is_empty())
        {
            selected.has_more = true;
            break;
        }
        selected.items.push(record.clone());
    }
    if selected.has_more && query.count_remaining && query.selector.is_empty() {
        // Include the object that did not fit.
        selected.remaining = 1 + matching.count() as u64;
    }
    selected
}
