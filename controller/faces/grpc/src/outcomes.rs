//! Converts the outcomes of several documents to one message, and back when another controller has answered.
//!
//! The size of a message is limited, and many large objects may exceed it together. Objects that do not fit are replaced by their name and
//! revision: a client that gets no answer would take the writes for failed.

use dunlin_model::{Fault, Level, Revision};
use dunlin_proto::v1::apply_outcome::Choice;
use dunlin_proto::{read, v1};
use dunlin_service::calls::each::{Made, Settled};
use prost::Message as _;

use super::MESSAGE_BYTES_MAX;
use super::words::{shown, unreadable, written};

/// Most bytes of objects in an answer. The last quarter of a message is for 256 refusals of 2 KiB, and for names.
const OBJECTS_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4 * 3;

/// Converts the outcomes. Objects are without what clients of that feature level cannot read.
pub(super) fn outcomes(Settled(outcomes): Settled, level: Level) -> v1::ApplyManyResponse {
    let mut room = OBJECTS_BYTES_MAX;
    let outcomes = outcomes.into_iter().map(|one| match one {
        Ok(made) => choice(made, level, &mut room),
        Err(fault) => refused(fault, &mut room),
    });
    v1::ApplyManyResponse {
        outcomes: outcomes.map(|choice| v1::ApplyOutcome { choice: Some(choice) }).collect(),
    }
}

fn choice(made: Made, level: Level, room: &mut usize) -> Choice {
    let written = match made {
        Made::Whole(written) => written,
        Made::Named { name, revision } => return named(name.to_string(), revision),
    };
    let known = written.0.as_ref().map(|object| (object.name().clone(), object.revision()));
    let object = shown(written, level);
    match known {
        Some((name, revision)) if !takes(room, &object) => named(name.to_string(), revision),
        _ => Choice::Object(object),
    }
}

fn named(name: String, revision: Revision) -> Choice {
    Choice::Reference(v1::ObjectReference { name, revision: revision.0 })
}

/// The object that is in the way of a write is left out if it does not fit, as in the answer to a single write.
fn refused(fault: Fault, room: &mut usize) -> Choice {
    let failure: v1::Failure = fault.into();
    Choice::Failure(v1::Failure {
        current: failure.current.filter(|current| takes(room, current)),
        ..failure
    })
}

/// Whether the object still fits into the answer. If it does, its size is subtracted from `room`.
fn takes(room: &mut usize, object: &v1::Object) -> bool {
    let left = room.checked_sub(object.encoded_len());
    *room = left.unwrap_or(*room);
    left.is_some()
}

/// Reads the answer of another controller.
pub(super) fn settled(theirs: v1::ApplyManyResponse) -> Result<Settled, Fault> {
    let outcome = |outcome: v1::ApplyOutcome| match outcome.choice {
        Some(Choice::Object(object)) => written(object).map(Made::Whole),
        Some(Choice::Failure(failure)) => Err(failure.into()),
        Some(Choice::Reference(v1::ObjectReference { name, revision })) => {
            let name = read(name, "name").map_err(unreadable)?;
            Ok(Made::Named { name, revision: Revision(revision) })
        }
        None => Err(unreadable("the result for a document is missing")),
    };
    Settled::of(theirs.outcomes.into_iter().map(outcome).collect())
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use dunlin_model::vm::{Vm, VmSpec, VmStatus};
    use dunlin_model::{ErrorCode, Generation, Metadata, Object, Timestamp, VmId};
    use dunlin_service::calls::writes::Written;

    use super::*;

    /// A VM with so many labels of half a KiB each.
    fn vm(number: usize, labels: usize) -> Object {
        let metadata = Metadata {
            name: format!("vm-{number}").parse().unwrap(),
            uid: VmId(uuid::Uuid::nil()),
            labels: (0..labels).map(|label| (format!("{label:0>253}"), "x".repeat(253))).collect(),
            generation: Generation(1),
            revision: Revision(7),
            created: Timestamp(0),
        };
        Vm { metadata, spec: VmSpec::new(64).into(), status: VmStatus::default() }.into()
    }

    /// However large the objects are, the message can be sent, and has the outcome of each write. The same holds when another controller
    /// passes it on.
    #[test]
    fn an_answer_is_never_too_large() {
        let check = |labels: usize, whole: RangeInclusive<usize>| {
            let one = |number: usize| match number % 2 {
                0 => Ok(Written(Some(Box::new(vm(number, labels))))),
                _ => {
                    let fault = Fault::new(ErrorCode::StaleRevision, "x".repeat(9_000));
                    Err(fault.with_current(vm(number, labels)))
                }
            };
            let answer = outcomes(Settled::of((0..256).map(one).collect()).unwrap(), Level::NEWEST);
            let answer = outcomes(settled(answer).unwrap(), Level::NEWEST);
            assert!(answer.encoded_len() < MESSAGE_BYTES_MAX, "{} bytes", answer.encoded_len());
            let mut has = 0;
            for (number, outcome) in answer.outcomes.into_iter().enumerate() {
                match outcome.choice.unwrap() {
                    Choice::Object(object) => {
                        assert_eq!(Object::try_from(object).unwrap(), vm(number, labels));
                        has += 1;
                    }
                    Choice::Reference(told) => {
                        assert_eq!((told.name, told.revision), (format!("vm-{number}"), 7));
                    }
                    Choice::Failure(failure) => {
                        assert_eq!((number % 2, failure.code.as_str()), (1, "stale_revision"));
                        has += usize::from(failure.current.is_some());
                    }
                }
            }
            assert!(whole.contains(&has), "{has} objects of {labels} labels");
        };
        check(0, 256..=256);
        check(64, 90..=96);
    }
}
