//! Links with which a password can be set, once.
//!
//! The link for the first admin creates its user only when it is used. Until then it takes no name, and a cluster whose admins are created
//! in another way keeps no account that nobody wanted.

use dunlin_model::rights::{BindingSpec, User, UserSpec};
use dunlin_model::{ErrorCode, Labels, Name, Secret, Timestamp, UserId};

use super::{people, policy, unauthenticated};
use crate::command::{PendingLink, RightsSpec};
use crate::draft::Draft;
use crate::{Rejected, State};

/// The built-in role of the first admin.
const ADMIN: &str = "admin";
/// Most links for the first admin. Each `init` prints one, and must not void that of the run before.
const FIRST_ADMIN_LINKS_MAX: usize = 16;

impl State {
    /// The link with this hash, if it can set the password of the user `name` now.
    pub fn login_link(&self, sha256: &Secret, name: &Name, now: Timestamp) -> Result<PendingLink, Rejected> {
        let link = self.login_links.get(sha256).filter(|link| link.expires > now).ok_or_else(|| {
            unauthenticated("this link has expired or was already used; an admin can create another with `dunlin user link`")
        })?;
        match link.user {
            None => self.refuse_second_admin()?,
            Some(uid) => {
                let user = self.user_named(name).filter(|user| user.metadata.uid == uid);
                refuse_without_login(user.ok_or_else(|| unauthenticated("this link is for another user"))?)?;
            }
        }
        Ok(*link)
    }

    fn refuse_second_admin(&self) -> Result<(), Rejected> {
        let makes_admin = |spec: &BindingSpec| {
            spec.role.as_str() == ADMIN
                && spec.project.is_none()
                && !(spec.users.is_empty() && spec.groups.is_empty())
        };
        if !self.bindings().any(|binding| makes_admin(&binding.spec)) {
            return Ok(());
        }
        let message =
            "the cluster already has an admin; `dunlin user link NAME` creates a link for an existing user";
        Err(Rejected::new(ErrorCode::AlreadyExists, message))
    }
}

fn refuse_without_login(user: &User) -> Result<(), Rejected> {
    if user.spec.disabled {
        return Err(Rejected::new(
            ErrorCode::WrongState,
            format!("the user {} is disabled", user.metadata.name),
        ));
    }
    people::refuse_vouched(user)
}

pub(super) fn create(draft: &mut Draft, sha256: &Secret, new: PendingLink) -> Result<(), Rejected> {
    let now = draft.now();
    people::drop_links(draft, |link| link.expires <= now);
    if let Some(uid) = new.user {
        refuse_without_login(&draft.take::<User>(uid)?)?;
        people::drop_links(draft, |link| link.user == new.user);
    } else {
        draft.state.refuse_second_admin()?;
        let earlier: Vec<_> =
            draft.state.login_links.values().copied().filter(|link| link.user.is_none()).collect();
        if earlier.len() >= FIRST_ADMIN_LINKS_MAX {
            let oldest = earlier.iter().min_by_key(|link| link.expires);
            people::drop_links(draft, |link| Some(link) == oldest);
        }
    }
    draft.state.login_links.insert(sha256.clone(), new);
    Ok(())
}

pub(super) fn redeem(
    draft: &mut Draft,
    sha256: &Secret,
    uid: UserId,
    name: &Name,
    password: &Secret,
) -> Result<(), Rejected> {
    if let Some(user) = draft.state.login_link(sha256, name, draft.now())?.user {
        // A new password voids the link of its user.
        return people::set_password(draft, user, Some(password));
    }
    people::drop_links(draft, |link| link.user.is_none());
    people::create_user(draft, uid, name, &Labels::new(), &UserSpec::default(), Some(password))?;
    let spec = BindingSpec::of_user(name.clone(), ADMIN.parse()?, None);
    let free = spec.names(uid).find(|name| draft.state.binding_named(name).is_none());
    policy::create(draft, uid.0, free.as_ref().unwrap_or(name), &Labels::new(), &RightsSpec::Binding(spec))
}
