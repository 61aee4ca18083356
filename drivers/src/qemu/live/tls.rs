//! Tests migrations over TLS, with certificates like those of the controllers.

use dunlin_model::identity::Authority;
use dunlin_model::{MigrationId, Timestamp};
use dunlin_pki::{Clock, End, KeyPair, sign_end};

use super::Fleet;
use crate::hypervisor::{Credentials, Hypervisor, Launch, LaunchMode, Run, Send, Terms};

const OURS: MigrationId = MigrationId(uuid::Uuid::from_u128(7));
const ANOTHER: MigrationId = MigrationId(uuid::Uuid::from_u128(8));

/// The credentials for one end. The last of the authorities signs, and all of them are trusted.
pub(super) fn credentials(authorities: &[&Authority], migration: MigrationId, end: End) -> Credentials {
    let signer = authorities.last().expect("somebody signs");
    let key = KeyPair::generate().expect("key");
    let now = Clock::system().now();
    let times = (now, Timestamp(now.0 + 3_600_000));
    Credentials {
        authorities: authorities.iter().map(|authority| authority.certificate.as_str()).collect(),
        certificate: sign_end(signer, &key.public(), (end, migration), times).expect("sign"),
        key: key.to_pem(),
        name: end.name(migration),
        peer: end.peer().name(migration),
    }
}

fn terms(tls: Credentials) -> Terms {
    Terms { tls: Some(tls), ..Terms::default() }
}

mod long {
    use super::*;

    /// Memory and disks are sent over TLS although the authority was replaced between the certificates of both ends. No
    /// key stays on disk. The guest can then migrate again without TLS.
    #[tokio::test(flavor = "multi_thread")]
    async fn across_a_rotation_and_on_without() {
        let fleet = Fleet::new();
        let a = fleet.ticking("a").await;
        let now = Clock::system().now();
        let before = dunlin_pki::make(now).expect("authority");
        let after = dunlin_pki::make_endorsed(now, &before).expect("authority");
        let b = fleet.driver("b");
        let destination = terms(credentials(&[&before], OURS, End::Destination));
        let mode = LaunchMode::Incoming { listen: "127.0.0.1".into(), terms: destination };
        let launch = Launch { mode, ..fleet.incoming(&fleet.disk("b"), false) };
        let endpoint = b.start(launch).await.expect("incoming").endpoint.expect("endpoint");
        let source = terms(credentials(&[&before, &after], OURS, End::Source));
        a.migrate_out(fleet.vm, endpoint, source).await.expect("begin");
        for host in ["a", "b"] {
            assert!(
                std::fs::read_dir(fleet.run_dir(host).file("shared")).expect("list").next().is_none(),
                "a key stays on the disk of {host}"
            );
        }
        fleet.until_at_switchover(&a).await;
        a.migrate_switch(fleet.vm).await.expect("switch");
        fleet.until_arrived(&b).await;
        b.resume(fleet.vm).await.expect("resume");
        fleet.until_sent(&a).await;
        fleet.end(&a).await;
        fleet.assert_goes_on("b").await;

        let mut onwards = fleet.incoming(&fleet.disk("c"), false);
        onwards.incarnation = onwards.incarnation.next();
        let c = fleet.driver("c");
        let endpoint = c.start(onwards).await.expect("incoming").endpoint.expect("endpoint");
        b.migrate_out(fleet.vm, endpoint, Terms::default()).await.expect("begin");
        fleet.until_at_switchover(&b).await;
        b.migrate_switch(fleet.vm).await.expect("switch");
        fleet.until_arrived(&c).await;
        c.resume(fleet.vm).await.expect("resume");
        fleet.assert_goes_on("c").await;
        fleet.end(&b).await;
        fleet.end(&c).await;
    }

    /// Memory is only accepted from the source of this migration, and only sent to its destination. With a certificate
    /// for another migration, or with none, a migration fails and the guest stays where it is.
    #[tokio::test(flavor = "multi_thread")]
    async fn strangers_are_turned_away() {
        let fleet = Fleet::new();
        let (a, disk) = (fleet.driver("a"), fleet.disk("shared"));
        a.start(fleet.launch(&disk, true)).await.expect("start");
        fleet.wait_tick("a", 0).await;
        let authority = dunlin_pki::make(Clock::system().now()).expect("authority");
        let of = |migration, end| credentials(&[&authority], migration, end);
        let (source, destination) = (of(OURS, End::Source), of(OURS, End::Destination));
        let thief = of(ANOTHER, End::Destination);
        let intruder = Credentials { peer: destination.name.clone(), ..of(ANOTHER, End::Source) };
        let cases = [
            ("an intruder", terms(intruder), destination.clone()),
            ("one without a certificate", Terms::default(), destination),
            ("a thief", terms(source.clone()), Credentials { peer: source.name.clone(), ..thief }),
        ];
        for (number, (what, from, to)) in cases.into_iter().enumerate() {
            let host = format!("b{number}");
            let b = fleet.driver(&host);
            let mode = LaunchMode::Incoming { listen: "127.0.0.1".into(), terms: terms(to) };
            let launch = Launch { mode, ..fleet.incoming(&disk, true) };
            let endpoint = b.start(launch).await.expect("incoming").endpoint.expect("endpoint");
            a.migrate_out(fleet.vm, endpoint, from).await.expect("begin");
            let called_off =
                |guest: &crate::hypervisor::Guest| matches!(guest.send, Some(Send::Cancelled(_)));
            let guest = fleet.until(&a, what, called_off).await;
            assert_eq!(guest.run, Run::Running, "{what}");
            fleet.assert_goes_on("a").await;
            let there = fleet.guest(&b).await;
            assert!(!there.ever_ran && there.run != Run::Arrived, "{what}: {there:?}");
            fleet.end(&b).await;
        }
        fleet.end(&a).await;
    }
}
