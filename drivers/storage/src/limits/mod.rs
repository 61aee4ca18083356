//! How much work on storage goes on at a time, how fast, and what is not begun twice. Knows nothing of the work itself.

pub mod queues;
pub mod rate_limit;
pub mod under_way;
