//! Brings PEM text (RFC 7468) from the forms in which people save it into the strict one.
//!
//! The libraries find a block only if its markers fill whole lines, and skip all else in silence,
//! so two files that `cat` has joined could lose a certificate. Here a block is kept or refused.

use quorumd_support::os::decode_text;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// The length of a full line of base64.
const COLUMNS: usize = 64;

/// Returns all blocks of a file in the strict form, or the cause and the line of an error. Text
/// between blocks and lines that begin with `#` are comments.
pub(super) fn strict(bytes: &[u8]) -> Result<String, String> {
    let text = without_comments(bytes)?;
    let fault =
        |at: usize, why: &str| format!("line {}: {why}", text[..at].matches('\n').count() + 1);
    let find = |from: usize, word: &str| text[from..].find(word).map(|at| from + at);

    let mut blocks = String::new();
    let mut done = 0;
    loop {
        let begin = find(done, BEGIN);
        if let Some(end) = find(done, END).filter(|end| begin.is_none_or(|begin| *end < begin)) {
            return Err(fault(end, "a block ends here, but its BEGIN line is missing or damaged"));
        }
        let Some(begin) = begin else { return Ok(blocks) };

        let cut = || fault(begin, "a block begins here, but its END line is missing or damaged");
        let (label, _) = text[begin + BEGIN.len()..].split_once(DASHES).ok_or_else(cut)?;
        let first = format!("{BEGIN}{label}{DASHES}");
        let last = format!("{END}{label}{DASHES}");
        let start = begin + first.len();
        let end = find(start, DASHES).filter(|end| text[*end..].starts_with(&last));
        let body = &text[start..end.ok_or_else(cut)?];
        if let Some(why) = unusable(label, body) {
            return Err(fault(begin, why));
        }

        blocks += &first;
        let letters = body.char_indices().filter(|(_, letter)| !letter.is_whitespace());
        for (count, (at, letter)) in letters.enumerate() {
            if !letter.is_ascii_alphanumeric() && !"+/=".contains(letter) {
                return Err(fault(start + at, &format!("{letter:?} is not a base64 character")));
            }
            blocks.extend(count.is_multiple_of(COLUMNS).then_some('\n'));
            blocks.push(letter);
        }
        blocks += &format!("\n{last}\n");
        done = start + body.len() + last.len();
    }
}

/// Returns the first block of a [`strict`] text whose label ends with `label`, or an empty text.
pub(super) fn block<'a>(text: &'a str, label: &str) -> &'a str {
    let last = format!("{label}{DASHES}\n");
    let mut blocks = text.match_indices(BEGIN).map(|(begin, _)| {
        let rest = &text[begin..];
        &rest[..rest[1..].find(BEGIN).map_or(rest.len(), |at| at + 1)]
    });
    blocks.find(|block| block.ends_with(&last)).unwrap_or_default()
}

/// Returns the text with empty lines for comments, and with plain spaces for no-break spaces.
fn without_comments(bytes: &[u8]) -> Result<String, String> {
    let decoded = decode_text(bytes);
    let text = decoded.clone().unwrap_or_else(|_| String::from_utf8_lossy(bytes));
    let text = text.replace(['\u{a0}', '\u{feff}'], " ");
    // Comments may have any encoding in which the blocks are ASCII.
    if let Err(error) = decoded
        && !text.contains(BEGIN)
    {
        return Err(match bytes.first() {
            Some(0x30) => "the file is DER, not PEM: convert it with `openssl x509` or `openssl \
                           pkey`, and `-inform der`"
                .to_owned(),
            _ => error.to_string(),
        });
    }
    let lines = text.lines().map(|line| if line.trim_start().starts_with('#') { "" } else { line });
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

/// Returns why a block holds a certificate or a key that the libraries would skip.
fn unusable(label: &str, body: &str) -> Option<&'static str> {
    match label {
        "PKCS7" => Some("convert this bundle with `openssl pkcs7 -print_certs`"),
        "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => {
            Some("convert this block to a plain CERTIFICATE with `openssl x509`")
        }
        _ if label == "ENCRYPTED PRIVATE KEY" || body.contains(",ENCRYPTED") => {
            Some("the key has a passphrase: remove it with `openssl pkey`")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::strict;
    use crate::pki::Authority;

    #[test]
    fn every_certificate_of_an_odd_file_is_found() {
        let [one, two] = [(); 2].map(|()| Authority::create("blue").unwrap());
        let (one, two) = (one.certificate_pem(), two.certificate_pem());
        let both = format!("{one}{two}");
        for odd in [
            format!("{}{}", one.trim_end(), two.trim_end()),
            format!("\u{feff}{one}\u{feff}{two}"),
            format!("subject=one\n{one}\n\nBag Attributes\n{two}"),
            format!("{both}# {}", one.replace('\n', "\n# ")),
            both.replace('\n', "\r\n"),
            both.replace('\n', "\r"),
            both.replace('\n', " \n\t"),
            both.replace('\n', " "),
            both.replace(' ', "\u{a0}"),
        ] {
            assert_eq!(strict(odd.as_bytes()).as_ref(), Ok(&both), "{odd:?}");
        }
        let marked = format!("\u{feff}{both}");
        let utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(strict(&utf_16).as_ref(), Ok(&both));
        assert_eq!(strict(&[b"M\xfcller\n", both.as_bytes()].concat()), Ok(both));
    }

    #[test]
    fn a_block_that_cannot_be_used_is_named_with_its_line() {
        let good = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let second = |old, new| format!("{good}{}{good}", good.replace(old, new)).into_bytes();
        for (file, words) in [
            (second("-----END CERTIFICATE-----", ""), "line 4: a block begins here"),
            (second("-----BEGIN", "\u{2014}BEGIN"), "line 6: a block ends here"),
            (second("AAAA", "AA\\nAA"), r"line 5: '\\' is not"),
            (second("CERT", "TRUSTED CERT"), "line 4: convert this block"),
            (second("CERTIFICATE", "ENCRYPTED PRIVATE KEY"), "line 4: the key has a passphrase"),
            (good.encode_utf16().flat_map(u16::to_le_bytes).collect(), "save it as UTF-8"),
            (vec![0x30, 0x82, 1, 0xff], "DER"),
        ] {
            let said = strict(&file).expect_err(words);
            assert!(said.contains(words), "{words:?} is not in: {said}");
        }
    }
}
