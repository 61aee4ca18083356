//! Lists that are read page by page, all pages from the same revision.
//!
//! DECISION: after the first page, the state is kept from which the list is read, and the token of the next page names its revision. Such a
//! view shares with newer states what has not changed since, so it costs only as much memory as is written meanwhile. When it is gone
//! (there are too many newer ones, nobody has read it for long, or the next page is asked of another controller), the token fails with
//! `compacted` and the list begins again. As with etcd and Kubernetes, a list is from one revision or refused, and never a mixture.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::fnv::Fnv;
use dunlin_model::{ErrorCode, Fault, Invalid, Name, Revision, hex};
use dunlin_raft::fleet::View;
use tokio::time::Instant;

use super::list_query::ListQuery;

/// Most views that are kept, which is how many lists of different revisions can be read at once.
const VIEWS_MAX: usize = 32;
/// A view that nobody has read for so long is dropped: a client that reads pages asks for the next one within a second or two.
const VIEW_IDLE_MAX: Duration = Duration::from_secs(60);
/// Longest token, bytes: a name, a revision and a hash as hex.
const TOKEN_BYTES_MAX: usize = 512;

/// The views from which lists are being read, the last used one at the end.
#[derive(Debug, Default)]
pub struct Pages {
    kept: Mutex<VecDeque<(Instant, View)>>,
}

/// Where the next page of a list begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) revision: Revision,
    pub(super) after: Name,
}

impl Pages {
    /// Keeps a view for the next page of a list.
    pub(super) fn keep(&self, view: &View) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        kept.retain(|(used, old)| *used + VIEW_IDLE_MAX > now && old.revision() != view.revision());
        while kept.len() >= VIEWS_MAX {
            kept.pop_front();
        }
        kept.push_back((now, view.clone()));
    }

    /// The view of that revision, if it is still kept.
    pub(super) fn at(&self, revision: Revision) -> Result<View, Fault> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let found = kept
            .iter()
            .find(|(used, view)| view.revision() == revision && *used + VIEW_IDLE_MAX > Instant::now());
        found.map(|(_, view)| view.clone()).ok_or_else(|| gone(&revision.to_string()))
    }
}

fn gone(revision: &str) -> Fault {
    let message = format!(
        "revision {revision}, at which this list began, is no longer available; list again without page_token"
    );
    Fault::new(ErrorCode::Compacted, message)
}

/// How page tokens begin. Release 0.2 wrote `1`, and computed the checksum from other text.
const VERSION: &str = "2";

/// The token of the page that begins at `place` in a list.
pub(super) fn token(query: &ListQuery, place: &Place) -> String {
    let Place { revision, after } = place;
    hex::encode(format!("{VERSION} {revision} {:x} {after}", sum(query)).as_bytes())
}

/// Where the page of a token begins. Refuses a token from another list.
pub(super) fn place(query: &ListQuery) -> Result<Place, Fault> {
    let refuse = |problem: &str| Invalid::new("page_token", problem, "next_page_token of the previous page");
    let text = read(&query.page_token).ok_or_else(|| refuse("is not a page token"))?;
    let parts: Vec<&str> = text.split(' ').collect();
    let [version, revision, asked, after] = parts.as_slice() else {
        return Err(refuse("is not a page token").into());
    };
    let (Ok(read), Ok(after)) = (revision.parse().map(Revision), after.parse::<Name>()) else {
        return Err(refuse("is not a page token").into());
    };
    match *version {
        VERSION => {}
        // The list was begun at a controller that has been upgraded since.
        "1" => return Err(gone(revision)),
        _ => return Err(refuse("is not a page token").into()),
    }
    if *asked != format!("{:x}", sum(query)) {
        return Err(
            refuse("belongs to another list: kind, filters, order and fields must be the same").into()
        );
    }
    Ok(Place { revision: read, after })
}

/// A checksum of what has to be the same for all pages of a list. It protects against mistakes, not against malice.
fn sum(query: &ListQuery) -> u64 {
    let ListQuery {
        kind, labels, label_selector, field_selector, fields, search, phase, project, sort, ..
    } = query;
    let same = format!(
        "{kind:?} {labels:?} {label_selector:?} {field_selector:?} {fields:?} {:?}",
        [search, phase, project, sort]
    );
    Fnv::of(same.as_bytes())
}

fn read(token: &str) -> Option<String> {
    let bytes = (token.len() <= TOKEN_BYTES_MAX).then(|| hex::decode(token))??;
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use dunlin_model::Kind;

    use super::*;

    /// A token leads back to its place in the same list. Tokens of other lists, and texts that are no tokens, are refused.
    #[test]
    fn tokens_are_of_one_list() {
        let list =
            |selector: &str| ListQuery { label_selector: selector.to_owned(), ..ListQuery::of(Kind::Vm) };
        let begun = Place { revision: Revision(7), after: "web-1".parse().unwrap() };
        let page_token = token(&list("a=b"), &begun);
        let next = ListQuery { limit: 3, page_token: page_token.clone(), ..list("a=b") };
        assert_eq!(place(&next), Ok(begun));
        let other = ListQuery { page_token: page_token.clone(), ..list("a=c") };
        assert!(place(&other).unwrap_err().message.contains("another list"));
        for wrong in ["", "7", "zz", "é", &page_token[2..], &"00".repeat(400)] {
            let query = ListQuery { page_token: wrong.to_owned(), ..list("a=b") };
            assert!(place(&query).unwrap_err().message.starts_with("page_token"), "{wrong}");
        }
        let of_an_older_release = ListQuery { page_token: hex::encode(b"1 7 abc web-1"), ..list("a=b") };
        assert_eq!(place(&of_an_older_release).unwrap_err().code, ErrorCode::Compacted);
    }
}
