//! Tests that nothing of one project reaches another. Every name in the other project contains [`SECRET`].

mod images;
mod imports;
mod site;
mod templates;
mod uploads;
mod walk;
mod watches;

/// Part of every name and of all data in the project that the callers have no rights in.
const SECRET: &str = "hush";
