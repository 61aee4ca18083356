use dunlin_model::Secret;
use tokio::io::DuplexStream;

use super::pdu::{CMD_SN, EXP_STAT_SN, STAT_SN, TASK_TAG};
use super::*;

/// The CHAP response to the password `geheim` and the challenge below.
const PROOF: &str = "0xbaf0d31ccb8e03d15c4d55a4485848cd";

/// The lines, each followed by a zero byte.
fn text(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| line.bytes().chain([0])).collect()
}

fn login_answer(request: &Pdu) -> Pdu {
    let is_first_stage = request.flags() & 0b1100 == 0;
    let (flags, said) = match (is_first_stage, request.value("CHAP_A"), request.value("CHAP_R")) {
        (false, ..) => (0x87, text(&["HeaderDigest=None", "TargetPortalGroupTag=1"])),
        (true, None, None) => (0, text(&["AuthMethod=CHAP"])),
        (true, Some(_), _) => (0, text(&["CHAP_A=5", "CHAP_I=7", "CHAP_C=0x0a0b"])),
        (true, None, Some(_)) => (0x81, Vec::new()),
    };
    let mut answer = Pdu { data: said, ..Pdu::new(0x23, flags) };
    if request.value("CHAP_R").is_some_and(|proof| proof != PROOF) {
        answer.header[36..38].copy_from_slice(&[2, 1]);
    }
    answer
}

/// LUN 0 is no disk, LUN 1 first answers that it was restarted, and LUN 2 is reserved by another system.
fn scsi_answers(request: &Pdu, was_started: &mut bool) -> Vec<Pdu> {
    let refused = |key: u8| {
        let mut answer = Pdu { data: vec![0, 18, 0x70, 0, key, 0], ..Pdu::new(0x21, 0x80) };
        answer.header[3] = 2;
        vec![answer]
    };
    let data = |flags: u8, data: &[u8]| Pdu { data: data.to_vec(), ..Pdu::new(0x25, flags) };
    let size = |blocks: u8, sector: [u8; 4]| {
        let last = [0, 0, 0, 0, 0, blocks - 1, 0xff, 0xff];
        vec![data(0x81, &[&last[..], &sector, &[0; 20]].concat())]
    };
    match (request.header[32], request.header[9]) {
        (0xa0, _) => {
            let lun = |high: u8, low: u8| [high, low, 0, 0, 0, 0, 0, 0];
            let luns = [lun(0, 0), lun(0, 1), lun(0, 2), lun(0x40, 3)].concat();
            let list = [&[0, 0, 0, 32, 0, 0, 0, 0][..], &luns[..]].concat();
            // The data in two parts, and the status in a PDU of its own.
            vec![data(0, &list[..16]), data(0x80, &list[16..]), Pdu::new(0x21, 0x80)]
        }
        (0x9e, 1) if !std::mem::replace(was_started, true) => refused(6),
        (0x9e, 1) => size(1, [0, 0, 2, 0]),
        (0x9e, 2) => {
            let mut answer = Pdu::new(0x21, 0x80);
            answer.header[3] = 0x18;
            vec![answer]
        }
        (0x9e, 3) => size(2, [0, 0, 16, 0]),
        _ => refused(5),
    }
}

/// Simulates a target that demands a password, and checks the sequence numbers of the requests.
async fn play(mut stream: DuplexStream) {
    let (mut was_started, mut commands, mut answers) = (false, 1, 0);
    while let Ok(request) = Pdu::read(&mut stream).await {
        assert_eq!(request.number(CMD_SN), commands, "{request:?}");
        assert_eq!(request.number(EXP_STAT_SN), answers, "{request:?}");
        let replies = match request.opcode() {
            0x03 => vec![login_answer(&request)],
            0x01 => scsi_answers(&request, &mut was_started),
            0x04 => {
                let all = ["TargetName=iqn.a", "TargetAddress=10.0.0.5:3260,1", "TargetName=iqn.b"];
                vec![Pdu { data: text(&all), ..Pdu::new(0x24, 0x80) }]
            }
            _ => vec![Pdu::new(0x26, 0x80)],
        };
        commands += u32::from(request.opcode() == 0x01);
        // A ping that expects no answer.
        let mut ping = Pdu::new(0x20, 0x80);
        ping.set_number(TASK_TAG, u32::MAX);
        ping.write(&mut stream).await.unwrap();
        for mut reply in replies {
            reply.set_number(TASK_TAG, request.number(TASK_TAG));
            if reply.opcode() != 0x25 || reply.flags() & 1 != 0 {
                reply.set_number(STAT_SN, answers);
                answers += 1;
            }
            reply.write(&mut stream).await.unwrap();
        }
    }
}

/// After a login with the right password a target lists its disks with their sizes and sectors. Another password is refused with a hint.
#[tokio::test]
async fn a_target_tells_its_luns() {
    let check = async |password: &str| {
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        let auth = DiskAuth { user: "ada".to_owned(), password: Some(Secret::new(password)) };
        let login = Login { initiator: "iqn.us", target: "iqn.them", auth: Some(&auth) };
        let (luns, ()) = tokio::join!(luns(ours, &login), play(theirs));
        let figures = |lun: &Lun| (lun.number, lun.size_mib, lun.sector_bytes);
        luns.map(|luns| luns.iter().map(figures).collect::<Vec<_>>())
    };
    assert_eq!(check("geheim").await.unwrap(), [(1, 32, None), (3, 512, Some(4_096))]);
    assert!(check("other").await.unwrap_err().to_string().contains("check user and password"));
}

/// A server lists its targets after a login that names none.
#[tokio::test]
async fn a_server_tells_its_targets() {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let login = Login { initiator: "iqn.us", target: "iqn.unknown", auth: None };
    let (found, ()) = tokio::join!(targets(ours, &login), play(theirs));
    assert_eq!(found.unwrap(), ["iqn.a", "iqn.b"]);
}
