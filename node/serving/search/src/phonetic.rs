//! The primary Double Metaphone code of a word, by which `PHONETIC` fields find words that sound alike.
//!
//! As in Redis, the code is the same for all languages, and the alternate code is not used.
//!
//! Source: Lawrence Philips, "The Double Metaphone Search Algorithm", C/C++ Users Journal, June 2000.

const CODE_LEN: usize = 4;
/// The rest of a longer word is ignored.
const LETTERS_MAX: usize = 64;
/// Stand for these letters among the bytes of a [`Cursor`].
const C_CEDILLA: u8 = 0x80;
const N_TILDE: u8 = 0x81;

/// Returns `None` for a folded word without any sound, such as one in another script, and for one with a
/// digit: model numbers would otherwise all sound alike.
pub(crate) fn code(word: &str) -> Option<String> {
    if word.contains(char::is_numeric) {
        return None;
    }
    let letters = word.chars().take(LETTERS_MAX).map(|letter| match letter {
        'a'..='z' => letter.to_ascii_uppercase() as u8,
        'ç' => C_CEDILLA,
        'ñ' => N_TILDE,
        _ => b'?',
    });
    let letters: Vec<_> = letters.chain(*b" ").collect();
    let is_germanic = word.contains(['w', 'k']) || word.contains("cz");
    let (mut cursor, mut code) = (Cursor { letters: &letters, at: 0, is_germanic }, String::new());
    cursor.at += usize::from(cursor.starts("GN|KN|PN|WR|PS"));
    while code.len() < CODE_LEN && cursor.at < letters.len() {
        let (sound, len) = cursor.sound();
        code.push_str(sound);
        cursor.at += len;
    }
    code.truncate(CODE_LEN);
    Some(code).filter(|code| !code.is_empty())
}

/// A part of a code, and the number of letters that it stands for.
type Sound = (&'static str, usize);

struct Cursor<'a> {
    /// In upper case, and followed by a space.
    letters: &'a [u8],
    at: usize,
    /// Or Slavic.
    is_germanic: bool,
}

impl Cursor<'_> {
    /// Whether any of the alternatives, which `|` separates, starts this far from the current letter.
    fn has(&self, offset: isize, alternatives: &str) -> bool {
        let rest = self.at.checked_add_signed(offset).and_then(|at| self.letters.get(at..));
        let mut alternatives = alternatives.as_bytes().split(|byte| *byte == b'|');
        rest.is_some_and(|rest| alternatives.any(|letters| rest.starts_with(letters)))
    }

    fn starts(&self, alternatives: &str) -> bool {
        self.has(-(self.at as isize), alternatives)
    }

    fn is_vowel(&self, offset: isize) -> bool {
        self.has(offset, "A|E|I|O|U|Y")
    }

    /// A sound that includes the next letter if that is among `silent`.
    fn with(&self, sound: &'static str, silent: &str) -> Sound {
        (sound, 1 + usize::from(self.has(1, silent)))
    }

    /// The first rule that applies decides.
    fn sound(&self) -> Sound {
        let (is_first, is_last) = (self.at == 0, self.has(1, " "));
        match self.letters[self.at] {
            _ if is_first && self.is_vowel(0) => ("A", 1),
            b'B' => self.with("P", "B"),
            b'C' => self.sound_of_c(),
            C_CEDILLA => ("S", 1),
            b'D' if self.has(1, "GI|GE|GY") => ("J", 3),
            b'D' if self.has(1, "G") => ("TK", 2),
            b'D' => self.with("T", "T|D"),
            b'F' => self.with("F", "F"),
            b'G' => self.sound_of_g(),
            b'H' if (is_first || self.is_vowel(-1)) && self.is_vowel(1) => ("H", 2),
            b'J' if is_first && self.has(1, "OSE ") => ("H", 1),
            b'J' if !is_first && !is_last && !self.has(1, "OSE") && self.is_silent_j() => {
                self.with("", "J")
            }
            b'J' => self.with("J", "J"),
            b'K' => self.with("K", "K"),
            b'L' => self.with("L", "L"),
            b'M' if self.has(-1, "UMB |UMBER") => ("M", 2),
            b'M' => self.with("M", "M"),
            b'N' => self.with("N", "N"),
            N_TILDE => ("N", 1),
            b'P' if self.has(1, "H") => ("F", 2),
            b'P' => self.with("P", "P|B"),
            b'Q' => self.with("K", "Q"),
            b'R' if self.has(-2, "IER ") && !self.is_germanic && !self.has(-4, "ME|MA") => ("", 1),
            b'R' => self.with("R", "R"),
            b'S' => self.sound_of_s(),
            b'T' if self.has(1, "ION|IA|CH") => ("X", 3),
            b'T' if self.has(1, "H|TH") && (self.has(2, "OM|AM") || self.starts("SCH")) => ("T", 2),
            b'T' if self.has(1, "H|TH") => ("0", 2),
            b'T' => self.with("T", "T|D"),
            b'V' => self.with("F", "V"),
            b'W' if self.has(1, "R") => ("R", 2),
            b'W' if is_first && self.has(1, "ICZ|ITZ") => ("ATS", 4),
            b'W' if is_first && (self.is_vowel(1) || self.has(1, "H")) => ("A", 1),
            b'W' if self.has(1, "ICZ|ITZ") && !self.starts("SCH") => ("TS", 4),
            b'X' if is_first => ("S", 1),
            b'X' if self.has(-2, "AUX |OUX ") => ("", 1),
            b'X' => self.with("KS", "C|X"),
            b'Z' if self.has(1, "H") => ("J", 2),
            b'Z' => self.with("S", "Z"),
            _ => ("", 1),
        }
    }

    fn is_silent_j(&self) -> bool {
        self.has(1, "L|T|K|S|N|M|B|Z") || self.has(-1, "S|K|L")
    }

    fn sound_of_c(&self) -> Sound {
        let is_first = self.at == 0;
        let is_hard_ach = self.at > 1
            && !self.is_vowel(-2)
            && self.has(-1, "ACH")
            && (!self.has(2, "I|E") || self.has(-2, "BACHER|MACHER"));
        if is_hard_ach || self.has(1, "HIA") {
            ("K", 2)
        } else if is_first && self.has(1, "AESAR") {
            ("S", 2)
        } else if self.has(1, "H") {
            let is_greek = is_first && self.has(2, "ARAC|ARIS|OR|YM|EM") && !self.has(2, "ORE");
            let is_hard = is_greek
                || !is_first && self.has(2, "AE")
                || self.starts("SCH|MC")
                || self.has(-2, "ORCHES|ARCHIT|ORCHID")
                || self.has(2, "T|S")
                || (is_first || self.has(-1, "A|O|U|E")) && self.has(2, "L|R|N|M|B|H|F|V|W| ");
            (if is_hard { "K" } else { "X" }, 2)
        } else if self.has(1, "Z") && !self.has(-2, "WICZ") {
            ("S", 2)
        } else if self.has(1, "CIA") {
            ("X", 3)
        } else if self.has(1, "C") && !(self.at == 1 && self.starts("M")) {
            if !self.has(2, "I|E|H") || self.has(2, "HU") {
                ("K", 2)
            } else if self.at == 1 && self.starts("A") || self.has(-1, "UCCEE|UCCES") {
                ("KS", 3)
            } else {
                ("X", 3)
            }
        } else if self.has(1, "I|E|Y") {
            ("S", 2)
        } else if self.has(1, "CE|CI") {
            ("K", 1)
        } else {
            self.with("K", "C|K|G|Q")
        }
    }

    fn sound_of_g(&self) -> Sound {
        let is_first = self.at == 0;
        let sound = if self.has(1, "H") {
            if is_first || !self.is_vowel(-1) {
                if is_first && self.has(2, "I") { "J" } else { "K" }
            } else if self.has(-2, "B|H|D") || self.has(-3, "B|H|D") || self.has(-4, "B|H") {
                ""
            } else if self.has(-1, "U") && self.has(-3, "C|G|L|R|T") {
                "F"
            } else if self.has(-1, "I") {
                ""
            } else {
                "K"
            }
        } else if self.has(1, "N") {
            let is_hard =
                self.is_germanic || self.at == 1 && self.is_vowel(-1) || self.has(2, "EY");
            if is_hard { "KN" } else { "N" }
        } else if self.has(1, "LI") && !self.is_germanic {
            "KL"
        } else if self.has(1, "E|I|Y") || self.has(-1, "AGGI|OGGI") {
            let is_hard = is_first && self.has(1, "Y|ES|EP|EB|EL|EY|IB|IL|IN|IE|EI|ER")
                || self.has(1, "ER|Y")
                    && !self.starts("DANGER|RANGER|MANGER")
                    && !self.has(-1, "E|I|RGY|OGY")
                || self.starts("SCH")
                || self.has(1, "ET");
            if is_hard { "K" } else { "J" }
        } else {
            return self.with("K", "G");
        };
        (sound, 2)
    }

    fn sound_of_s(&self) -> Sound {
        if self.has(-1, "ISL|YSL") || self.has(-2, "AIS |OIS ") {
            ("", 1)
        } else if self.at == 0 && self.has(1, "UGAR") {
            ("X", 1)
        } else if self.has(1, "H") {
            (if self.has(2, "EIM|OEK|OLM|OLZ") { "S" } else { "X" }, 2)
        } else if self.has(1, "IO|IA|CI|CE|CY") {
            ("S", 3)
        } else if self.has(1, "CH") && !self.has(3, "OO|UY|ED|EM") {
            ("X", 3)
        } else if self.has(1, "C") {
            ("SK", 3)
        } else {
            self.with("S", "S|Z")
        }
    }
}
