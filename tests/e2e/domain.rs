//! Tests libvirt domains that refer to a medium on the web, a floppy disk, or local files.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::thread::JoinHandle;

use anyhow::ensure;
use dunlin_model::vm::FileRef;
use dunlin_tests::{Fleet, FleetOptions};

/// A domain can use volumes of the cluster like those of libvirt.
#[test]
fn a_domain_has_a_volume() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    dunlin_tests::pool::share(&fleet, "share", 1)?;
    fleet.ok(&["volume", "create", "data", "--pool", "share", "--size", "8"])?;
    let create = |name: &str, pool: &str| {
        let domain = format!(
            "<domain type='test'><name>{name}</name><memory unit='MiB'>64</memory><os><type>hvm</type></os><devices>\
             <disk type='volume'><source pool='{pool}' volume='data'/><target dev='vda'/></disk></devices></domain>"
        );
        fleet.run_with_input(&["vm", "create", "--xml", "-"], &domain)
    };
    let refused = create("other", "fast")?;
    ensure!(refused.status == 2 && refused.stderr.contains("it is in a libvirt pool"), "{refused:?}");
    create("web", "share")?.ok()?;
    let listed = fleet.ok(&["volume", "list"])?;
    ensure!(listed.contains("web"), "{listed}");
    Ok(())
}

/// Serves one file once.
fn serve_once() -> anyhow::Result<(SocketAddr, JoinHandle<std::io::Result<()>>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let server = std::thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        let _ = stream.read(&mut [0; 4096])?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ndisc")
    });
    Ok((address, server))
}

/// A file on the web is fetched once, only for a trusted domain, and not by a dry run. Local files of the domain are read. The domain that
/// is exported from the VM names the same things.
#[test]
fn a_domain_brings_its_media_and_files() -> anyhow::Result<()> {
    let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })?;
    let (address, server) = serve_once()?;
    let motd = fleet.scratch().join("motd");
    std::fs::write(&motd, "welcome\n")?;
    let files = format!(
        "<sysinfo type='fwcfg'><entry name='opt/org.example/motd' file='{}'/></sysinfo>",
        motd.display()
    );
    let domain = |name: &str, files: &str| {
        format!(
            "<domain type='test'><name>{name}</name><memory unit='MiB'>64</memory><os><type>hvm</type></os>\
             {files}<devices>\
             <disk type='network' device='cdrom'><source protocol='http' name='/iso/setup.iso'>\
             <host name='{}' port='{}'/></source><target dev='hdc' bus='ide'/><readonly/></disk>\
             <disk type='file' device='floppy'><source file='/srv/answers.img'/><target dev='fda'/><readonly/></disk>\
             </devices></domain>",
            address.ip(),
            address.port(),
        )
    };
    let create = |name: &str, more: &[&str]| {
        let words = [&["vm", "create", "--xml", "-", "--trust"][..], more].concat();
        fleet.run_with_input(&words, &domain(name, &files))
    };
    let untrusted = |name: &str| fleet.run_with_input(&["vm", "create", "--xml", "-"], &domain(name, ""));
    let refused = untrusted("old one")?;
    let cure = format!("--trust, to let this machine fetch http://{address}/iso/setup.iso");
    ensure!(refused.status == 2 && refused.stderr.contains(&cure), "{refused:?}");
    let words = ["vm", "create", "--xml", "-", "--dry-run"];
    let rehearsed = fleet.run_with_input(&words, &domain("old one", ""))?;
    ensure!(rehearsed.status == 0 && rehearsed.stderr.contains(&cure), "{rehearsed:?}");
    let rehearsed = create("old one", &["--dry-run"])?;
    ensure!(
        rehearsed.status == 0 && rehearsed.stderr.contains("becomes the image setup.iso"),
        "{rehearsed:?}"
    );
    ensure!(fleet.json(&["image", "list"])?["items"] == serde_json::json!([]), "a dry run has imported it");

    // The server has ended after the first request.
    for name in ["old one", "old-2"] {
        create(name, &[])?.ok()?;
    }
    untrusted("old-3")?.ok()?;
    ensure!(server.join().is_ok_and(|served| served.is_ok()), "it was not fetched");
    for name in ["old-one", "old-2"] {
        let spec = fleet.vm(name)?.spec;
        let medium = spec.cdroms.first().and_then(|drive| drive.medium.clone());
        ensure!(medium == Some(FileRef::Image("setup.iso".parse()?)), "{medium:?}");
        ensure!(spec.floppy == Some(FileRef::Path("/srv/answers.img".to_owned())), "{:?}", spec.floppy);
        ensure!(spec.fw_cfg.keys().eq(["opt/org.example/motd"]), "{:?}", spec.fw_cfg);
    }
    let xml = fleet.ok(&["vm", "xml", "old-one"])?;
    ensure!(xml.contains("device='floppy'") && !xml.contains("welcome"), "{xml}");
    Ok(())
}
