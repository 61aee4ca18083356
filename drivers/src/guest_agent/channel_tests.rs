use super::*;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;

/// Answers all questions like a guest agent.
async fn answer(stream: UnixStream) {
    answer_with(stream, |_| "{\"return\": {}}".to_owned()).await;
}

/// Answers syncs like a guest agent, and all other questions with `said`.
async fn answer_with(stream: UnixStream, said: impl Fn(&str) -> String) {
    let (read, mut write) = stream.into_split();
    let mut lines = BufReader::new(read);
    loop {
        let mut line = Vec::new();
        lines.read_until(b'\n', &mut line).await.expect("read");
        let text = String::from_utf8_lossy(&line).into_owned();
        let id = text
            .split_once("\"id\":")
            .and_then(|(_, rest)| rest.trim_end_matches("}}\n").parse::<u32>().ok());
        let said =
            id.map_or_else(|| format!("{}\n", said(&text)), |id| format!("\u{1}{{\"return\": {id}}}\n"));
        let said: Vec<u8> = said.bytes().map(|byte| if byte == 1 { MARK } else { byte }).collect();
        write.write_all(&said).await.expect("write");
    }
}

/// A program in the guest that sends anything but answers is refused. The real guest agent can be asked afterwards.
#[tokio::test]
async fn a_flood_is_refused() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("agent.sock");
    let listener = UnixListener::bind(&path).expect("bind");
    let anchor = Arc::new(File::open(dir.path()).expect("open"));
    let channel = Channel::new(path, anchor);
    let guest = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("accept");
        while stream.write_all(&[b'x'; 4096]).await.is_ok() {}
        let (stream, _) = listener.accept().await.expect("accept");
        answer(stream).await;
    });
    let error = channel.ping().await.expect_err("it floods");
    assert!(matches!(error, AgentError::Invalid(_)), "{error}");
    channel.ping().await.expect("an agent");
    guest.abort();
}

/// A guest that cannot freeze, such as Windows without shadow copies, or in which this is disabled, still reports its name and addresses.
#[tokio::test]
async fn facts_do_not_wait_for_a_freeze() {
    for refusal in ["GenericError", "CommandNotFound"] {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("agent.sock");
        let listener = UnixListener::bind(&path).expect("bind");
        let channel = Channel::new(path, Arc::new(File::open(dir.path()).expect("open")));
        let said = move |asked: &str| match asked {
            asked if asked.contains("fsfreeze") => {
                format!(r#"{{"error": {{"class": "{refusal}", "desc": "it has been disabled"}}}}"#)
            }
            asked if asked.contains("host-name") => r#"{"return": {"host-name": "win-1"}}"#.to_owned(),
            asked if asked.contains("interfaces") => r#"{"return": []}"#.to_owned(),
            _ => r#"{"return": {"version": "9.0"}}"#.to_owned(),
        };
        let guest = tokio::spawn(async move {
            answer_with(listener.accept().await.expect("accept").0, said).await;
        });
        assert_eq!(channel.end_stray_freeze().await, Ok(false), "{refusal}");
        assert_eq!(channel.facts().await.expect("facts").host_name, "win-1");
        guest.abort();
    }
}

#[tokio::test]
async fn a_vcpu_that_is_still_being_registered_is_brought_online() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("agent.sock");
    let listener = UnixListener::bind(&path).expect("bind");
    let channel = Channel::new(path, Arc::new(File::open(dir.path()).expect("open")));
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);
    let respond = move |request: &str| {
        let mut requests = recorded.lock().expect("lock");
        requests.push(request.to_owned());
        let is_registered = requests.len() > 1;
        let vcpu = json!({ "logical-id": 1, "online": !is_registered, "can-offline": is_registered });
        json!({ "return": if request.contains("guest-get-vcpus") { json!([vcpu]) } else { json!(1) } })
            .to_string()
    };
    let guest = tokio::spawn(async move {
        answer_with(listener.accept().await.expect("accept").0, respond).await;
    });
    channel.bring_online(&crate::guest_agent::online::Plugged::Vcpus(1..2)).await.expect("online");
    let last = requests.lock().expect("lock").pop().expect("a request");
    assert!(last.contains("guest-set-vcpus"), "{last}");
    guest.abort();
}
