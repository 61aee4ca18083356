// The keys that type a text on a guest's keyboard layout. A guest sees only the positions of keys.

const keys = (prefix: string, names: string): string[] => [...names].map((name) => prefix + name);

/** The keys of the four rows, from left to right, by their `KeyboardEvent.code`. */
const CODES = [
  ["Backquote", ...keys("Digit", "1234567890"), "Minus", "Equal"],
  [...keys("Key", "QWERTYUIOP"), "BracketLeft", "BracketRight"],
  [...keys("Key", "ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ["IntlBackslash", ...keys("Key", "ZXCVBNM"), "Comma", "Period", "Slash"],
].flat();

interface Layout {
  /** The characters of the rows. A space stands for a key that is not needed. */
  plain: string[];
  shifted: string[];
  /** Pairs: the character of a key, and what the key gives with AltGr. */
  altGr: string;
  /** Accents, which appear by themselves only after a space. */
  dead: string;
}

export const LAYOUTS = {
  "English (US)": {
    plain: ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'\\", " zxcvbnm,./"],
    shifted: ["~!@#$%^&*()_+", "QWERTYUIOP{}", 'ASDFGHJKL:"|', " ZXCVBNM<>?"],
    altGr: "",
    dead: "",
  },
  "English (UK)": {
    plain: ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'#", "\\zxcvbnm,./"],
    shifted: ['¬!"£$%^&*()_+', "QWERTYUIOP{}", "ASDFGHJKL:@~", "|ZXCVBNM<>?"],
    altGr: "4€",
    dead: "",
  },
  French: {
    plain: ["²&é\"'(-è_çà)=", "azertyuiop $", "qsdfghjklmù*", "<wxcvbn,;:!"],
    shifted: [" 1234567890°+", "AZERTYUIOP £", "QSDFGHJKLM%µ", ">WXCVBN?./§"],
    altGr: "é~ \"# '{ ([ -| è` _\\ ç^ à@ )] =} e€",
    dead: "",
  },
  German: {
    plain: ["^1234567890ß ", "qwertzuiopü+", "asdfghjklöä#", "<yxcvbnm,.-"],
    shifted: ['°!"§$%&/()=?`', "QWERTZUIOPÜ*", "ASDFGHJKLÖÄ'", ">YXCVBNM;:_"],
    altGr: "7{ 8[ 9] 0} ß\\ q@ e€ +~ <|",
    dead: "^`",
  },
  Spanish: {
    plain: ["º1234567890'¡", "qwertyuiop`+", "asdfghjklñ´ç", "<zxcvbnm,.-"],
    shifted: ['ª!"·$%&/()=?¿', "QWERTYUIOP^*", "ASDFGHJKLÑ Ç", ">ZXCVBNM;:_"],
    altGr: "º\\ 1| 2@ 3# 4~ e€ `[ +] ´{ ç}",
    dead: "`^´",
  },
  "Swedish, Finnish": {
    plain: ["§1234567890+ ", "qwertyuiopå¨", "asdfghjklöä'", "<zxcvbnm,.-"],
    shifted: ['½!"#¤%&/()=?`', "QWERTYUIOPÅ^", "ASDFGHJKLÖÄ*", ">ZXCVBNM;:_"],
    altGr: "2@ 3£ 4$ 7{ 8[ 9] 0} +\\ e€ ¨~ <|",
    dead: "`^~¨",
  },
  "Swiss German": {
    plain: ["§1234567890'^", "qwertzuiopü¨", "asdfghjklöä$", "<yxcvbnm,.-"],
    shifted: ['°+"*ç%&/()=?`', "QWERTZUIOPè!", "ASDFGHJKLéà£", ">YXCVBNM;:_"],
    altGr: "2@ 3# 7| ^~ e€ ü[ ¨] ä{ $} <\\",
    dead: "^`~¨",
  },
} satisfies Record<string, Layout>;

export type LayoutName = keyof typeof LAYOUTS;

export interface Key {
  code: string;
  /** For a display that takes no positions. */
  keysym: number;
  modifier?: Key;
}

const SHIFT = { code: "ShiftLeft", keysym: 0xffe1 };
const ALT_GR = { code: "AltRight", keysym: 0xfe03 };
const SPACE = { code: "Space", keysym: 0x20 };
const BLANKS: Record<string, Key> = {
  " ": SPACE,
  "\n": { code: "Enter", keysym: 0xff0d },
  "\t": { code: "Tab", keysym: 0xff09 },
};

function keyOf(character: string, { plain, shifted, altGr }: Layout): Key | undefined {
  const find = (rows: string[], label: string | undefined, modifier?: Key): Key | undefined => {
    const code = label && CODES[rows.join("").indexOf(label)];
    return code ? { code, keysym: character.charCodeAt(0), modifier } : undefined;
  };
  const withAltGr = altGr.split(" ").find((pair) => pair[1] === character)?.[0];
  return (
    BLANKS[character] ?? find(plain, character) ?? find(shifted, character, SHIFT) ?? find(plain, withAltGr, ALT_GR)
  );
}

/** Throws if the layout lacks a character, so that no part of a command is typed. */
export function keysFor(text: string, name: LayoutName): Key[] {
  return [...text.normalize().replace(/\r\n?/g, "\n")].flatMap((character) => {
    const key = keyOf(character, LAYOUTS[name]);
    if (!key) throw new Error(`this keyboard layout has no key for “${character}”`);
    return LAYOUTS[name].dead.includes(character) ? [key, SPACE] : [key];
  });
}
