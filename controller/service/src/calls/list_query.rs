//! What a client asks of a list, as it was sent.

use dunlin_model::{Kind, Labels};

use super::leader::Consistency;

/// Which objects to list. Empty texts were not given.
#[derive(Clone, Debug)]
pub struct ListQuery {
    pub kind: Kind,
    /// Labels that the objects must have.
    pub labels: Labels,
    pub label_selector: String,
    pub field_selector: String,
    /// Words that must occur in the objects.
    pub search: String,
    /// Phases, separated by commas, one of which the objects must be in.
    pub phase: String,
    pub project: String,
    /// The order, such as `-memory`.
    pub sort: String,
    /// Objects to skip before the first page.
    pub offset: u64,
    /// Count the objects that match.
    pub totals: bool,
    /// Fields that are shown; empty for all.
    pub fields: String,
    /// Objects on a page; 0 for as many as fit.
    pub limit: u64,
    /// The token that came with the page before; empty for the first.
    pub page_token: String,
    pub consistency: Consistency,
}

impl ListQuery {
    /// All objects of that kind.
    pub fn of(kind: Kind) -> Self {
        Self {
            kind,
            labels: Labels::new(),
            label_selector: String::new(),
            field_selector: String::new(),
            search: String::new(),
            phase: String::new(),
            project: String::new(),
            sort: String::new(),
            offset: 0,
            totals: false,
            fields: String::new(),
            limit: 0,
            page_token: String::new(),
            consistency: Consistency::default(),
        }
    }
}
