//! The names of the keys of a US keyboard, and their scan codes as in [`super::KeyPress`].

/// Runs of keys with consecutive codes, after the first code of each. A slash separates the names of one key.
const RUNS: [(u8, &str); 17] = [
    (0x01, "esc/escape 1 2 3 4 5 6 7 8 9 0 minus equal backspace"),
    (0x0f, "tab q w e r t y u i o p leftbrace/bracketleft rightbrace/bracketright enter/ret/return"),
    (0x1d, "ctrl/control/leftctrl a s d f g h j k l semicolon apostrophe grave/graveaccent"),
    (0x2a, "shift/leftshift backslash z x c v b n m comma dot slash rightshift/shiftr asterisk"),
    (0x38, "alt/leftalt space/spc capslock f1 f2 f3 f4 f5 f6 f7 f8 f9 f10 numlock scrolllock"),
    (0x54, "sysrq"),
    (0x56, "less"),
    (0x57, "f11 f12"),
    (0x9d, "rightctrl/ctrlr"),
    (0xb7, "print"),
    (0xb8, "altgr/rightalt/altr"),
    (0xc6, "pause home up pageup/pgup"),
    (0xcb, "left"),
    (0xcd, "right"),
    (0xcf, "end down pagedown/pgdn insert delete/del"),
    (0xdb, "win/super/meta/leftmeta/metal rightmeta/metar"),
    (0xdd, "menu/compose"),
];

/// Takes most of QEMU's and Linux's spellings too, such as `ret` and `KEY_ENTER`.
pub(super) fn scan_code(name: &str) -> Option<u8> {
    let name = name.trim().to_ascii_lowercase();
    let name = name.strip_prefix("key_").unwrap_or(&name).replace('_', "");
    let mut keys = RUNS.into_iter().flat_map(|(first, names)| names.split(' ').zip(first..));
    keys.find_map(|(names, code)| names.split('/').any(|known| known == name).then_some(code))
}

#[cfg(test)]
mod tests {
    use crate::guest::KeyPress;

    #[test]
    fn spellings_name_the_same_keys() {
        let keys = |text| KeyPress::named(text, 0).map(|press| press.keys);
        for text in ["ctrl-alt-delete", "Ctrl + Alt + Del", "KEY_LEFTCTRL-KEY_LEFTALT-KEY_DELETE"] {
            assert_eq!(keys(text), Ok(vec![0x1d, 0x38, 0xd3]));
        }
        assert_eq!(
            keys("backspace-ret-grave_accent-asterisk-scroll_lock-pgup"),
            Ok(vec![0x0e, 0x1c, 0x29, 0x37, 0x46, 0xc9])
        );
        assert!(["", "ctrl-", "ä", "f13"].into_iter().all(|text| keys(text).is_err()));
    }
}
