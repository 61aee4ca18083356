//! A vCenter and an oVirt engine on one port. Their VMs are copies of one, their lists have pages, and their sessions can expire.

use std::io::Write as _;
use std::sync::{Arc, Mutex};

use dunlin_tests::Fleet;

use super::super::server::{Request, SelfSigned, response, serve};

const VSPHERE: &str = include_str!("../../../../proto/appliance/src/inventory/tests/vsphere.xml");
const OVIRT: &str = include_str!("../../../../proto/appliance/src/inventory/tests/ovirt.xml");
const OVIRT_LISTS: &str =
    include_str!("../../../../proto/appliance/src/inventory/tests/ovirt-surroundings.txt");
const PAGE_VMS: usize = 100;
/// With characters that XML and forms have to escape.
pub(super) const PASSWORD: &str = "p<&=ä 4711";

#[derive(Default)]
pub(super) struct State {
    pub(super) vms: usize,
    /// The session ends at the next request for a later page.
    pub(super) expires: bool,
    pub(super) logins: usize,
    pub(super) session: Option<String>,
    pub(super) requests: usize,
}

pub(super) struct Mock {
    pub(super) address: String,
    /// As openssl prints it.
    pub(super) fingerprint: String,
    pub(super) state: Arc<Mutex<State>>,
}

impl Mock {
    pub(super) fn start(fleet: &Fleet, vms: usize) -> anyhow::Result<Self> {
        let (certificate, state) =
            (SelfSigned::new(fleet, "source")?, Arc::new(Mutex::new(State { vms, ..State::default() })));
        let mut openssl = std::process::Command::new("openssl");
        openssl.args(["x509", "-noout", "-sha256", "-fingerprint", "-in", &certificate.file]);
        let (fingerprint, own) =
            (String::from_utf8(openssl.output()?.stdout)?.trim().to_owned(), Arc::clone(&state));
        let address = serve(move |stream| {
            let mut stream = certificate.accept(stream)?;
            let request = Request::read(&mut stream)?;
            let bytes = own.lock().expect("no thread has panicked").respond(&request);
            Ok(stream.write_all(&bytes)?)
        })?;
        Ok(Self { address, fingerprint, state })
    }
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> Option<&'a str> {
    text.split_once(from)?.1.split(to).next()
}

fn soap(head: &str, body: &str) -> Vec<u8> {
    let namespace = "xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\"";
    response(head, &format!("<Envelope {namespace}><Body>{body}</Body></Envelope>"))
}

fn returned(value: &str) -> Vec<u8> {
    soap("200 OK", &format!("<Response><returnval>{value}</returnval></Response>"))
}

fn fault(kind: &str) -> Vec<u8> {
    soap(
        "500 Error",
        &format!("<Fault><faultstring>{kind}</faultstring><detail><{kind}Fault/></detail></Fault>"),
    )
}

/// The second VM has a raw device, and all but the first are off and in another wave.
fn copy(vm: &str, number: usize) -> String {
    let mut replacements = vec![
        ("vm-42", format!("vm-{number}")),
        (">Web<", format!(">Web{number}<")),
        (">web<", format!(">web{number}<")),
        (":00:2a", format!(":{:02x}:{:02x}", number >> 8, number & 0xff)),
        ("0a0b0c0d0e0f", format!("{number:012x}")),
        ("00000000002a", format!("{number:012x}")),
    ];
    if number > 0 {
        let off = [("poweredOn", "poweredOff"), (">up<", ">down<"), ("<value>1<", "<value>2<")];
        replacements.extend(off.map(|(old, new)| (old, new.to_owned())));
    }
    if number == 1 {
        replacements.extend([("FlatVer2", "RawDiskMappingVer1".to_owned()), (">image<", ">lun<".to_owned())]);
    }
    replacements.iter().fold(vm.to_owned(), |vm, (old, new)| vm.replacen(old, new, 1))
}

impl State {
    fn respond(&mut self, request: &Request) -> Vec<u8> {
        self.requests += 1;
        if request.target == "POST /sdk" { self.vsphere(request) } else { self.ovirt(request) }
    }

    fn log_in(&mut self) -> &str {
        self.logins += 1;
        self.session.insert(format!("session-{}-", self.logins))
    }

    fn is_logged_in(&mut self, request: &Request, header: &str, page: usize) -> bool {
        if page > 0 && std::mem::take(&mut self.expires) {
            self.session = None;
        }
        request.headers.get(header).zip(self.session.as_ref()).is_some_and(|(given, own)| given.contains(own))
    }

    fn page(&self, vm: &str, page: usize) -> String {
        (page * PAGE_VMS..self.vms.min((page + 1) * PAGE_VMS)).map(|number| copy(vm, number)).collect()
    }

    fn vsphere(&mut self, request: &Request) -> Vec<u8> {
        let (body, method) = (
            &request.body,
            between(&request.body, "<Body><", " ").expect("requests and examples are well-formed"),
        );
        let page = between(body, "<token>", "<")
            .map_or(0, |token| token.parse().expect("requests and examples are well-formed"));
        match method {
            "RetrieveServiceContent" => returned(
                "<rootFolder>group-d1</rootFolder><propertyCollector>c</propertyCollector><viewManager>v</viewManager>\
                 <about><fullName>Mock vCenter</fullName></about><sessionManager>s</sessionManager>",
            ),
            "Login" if body.contains("<password>p&lt;&amp;=ä 4711<") => soap(
                &format!("200 OK\r\nset-cookie: vmware_soap_session=\"{}\"; Path=/", self.log_in()),
                "<Response/>",
            ),
            "Login" => fault("InvalidLogin"),
            _ if !self.is_logged_in(request, "cookie", page) => fault("NotAuthenticated"),
            "Logout" => returned(&self.session.take().expect("requests and examples are well-formed")),
            "CreateContainerView" => returned("session[1]2"),
            "RetrievePropertiesEx" if !body.contains("VirtualMachine") => returned(
                between(VSPHERE, "<!-- surroundings -->", "<!--")
                    .expect("requests and examples are well-formed"),
            ),
            "RetrievePropertiesEx" | "ContinueRetrievePropertiesEx" => {
                let token =
                    ((page + 1) * PAGE_VMS < self.vms).then(|| format!("<token>{}</token>", page + 1));
                returned(
                    &(token.unwrap_or_default()
                        + &self.page(
                            between(VSPHERE, "<!-- VM -->", "<!--")
                                .expect("requests and examples are well-formed"),
                            page,
                        )),
                )
            }
            _ => fault("MethodNotFound"),
        }
    }

    fn ovirt(&mut self, request: &Request) -> Vec<u8> {
        let page = between(&request.target, "page%20", "&")
            .map_or(0, |page| page.parse::<usize>().expect("requests and examples are well-formed") - 1);
        match request.target.replace("/ovirt-engine", "").as_str() {
            "POST /sso/oauth/token" if request.body.ends_with("password=p%3C%26%3D%C3%A4+4711") => {
                response("200 OK", &format!(r#"{{"access_token": "{}"}}"#, self.log_in()))
            }
            "POST /sso/oauth/token" => {
                response("400 Bad", r#"{"error_code": "access_denied", "error": "InvalidLogin"}"#)
            }
            "POST /services/sso-logout" => {
                self.session.take_if(|session| request.body.contains(&*session));
                response("200 OK", "{}")
            }
            _ if !self.is_logged_in(request, "authorization", page) => response("401 Unauthorized", ""),
            target if target.starts_with("GET /api/vms?") => response(
                "200 OK",
                &format!(
                    "<vms>{}</vms>",
                    self.page(
                        between(OVIRT, "<vms>", "</vms>").expect("requests and examples are well-formed"),
                        page
                    )
                ),
            ),
            target => {
                let root = format!(
                    "<{}>",
                    target.rsplit('/').next().expect("requests and examples are well-formed")
                );
                let list = OVIRT_LISTS.lines().find(|list| list.replace('_', "").starts_with(&root));
                list.map_or_else(|| response("404 Not Found", ""), |list| response("200 OK", list))
            }
        }
    }
}
