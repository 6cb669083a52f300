//! Measures the beginning of a YAML or JSON text, which a parser would accept only as a whole.

use super::scanner::Scanner;

/// No parser accepts deeper nesting, so deeper maps need no counters of their own.
const DEPTH_MAX: usize = 256;

/// The largest parts of a text. More text can only make them larger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The length in bytes of the longest scalar, as it is written.
    pub scalar_bytes: usize,
    /// The line on which that scalar begins.
    pub scalar_line: usize,
    /// The number of entries in the largest map, without those of the maps in it.
    pub map_entries: usize,
}

impl Extent {
    /// Measures `text`, which may end anywhere.
    pub fn of(text: &str) -> Self {
        let mut extent = Self::default();
        // For each depth, the number of entries in the map that is open there.
        let mut entries: Vec<usize> = Vec::new();
        let mut scanner = Scanner::new(text);
        while let Some(token) = scanner.next() {
            let written = &text[token.offset..scanner.offset()];
            if written.len() > extent.scalar_bytes {
                extent.scalar_bytes = written.len();
                extent.scalar_line = token.position.0;
            }

            let depth = scanner.depth().min(DEPTH_MAX);
            entries.resize(depth + 1, 0);
            if written == ":" {
                entries[depth] += 1;
                extent.map_entries = extent.map_entries.max(entries[depth]);
            }
        }
        extent
    }
}

#[cfg(test)]
mod tests {
    use super::Extent;

    #[test]
    fn each_map_is_counted_by_itself() {
        for (text, entries) in [
            ("a: 1\nb:\n  c: 2\n  d: 3\ne: 'f: g", 3),
            ("a:\n- b: 1\n  c: 2\n- b: 3\n  c: 4\n", 2),
            ("a: 1\n---\na: 2\n", 1),
            (r#"{"a":1,"b":{"c":2,"d":3},"e":"f\":g"#, 3),
            (r#"[{"a":1,"b":2},{"a":3,"b":4}"#, 2),
            ("{\"a\":1}\n{\"a\":2}\n", 1),
        ] {
            assert_eq!(Extent::of(text).map_entries, entries, "{text}");
        }
    }

    #[test]
    fn a_scalar_is_measured_even_without_its_end() {
        for (text, bytes) in [("a: 1\nb: |\n  xx\n  xx", 11), ("{\"a\":1,\n\"b\":\"x, x: x", 8)] {
            let extent = Extent::of(text);
            assert_eq!((extent.scalar_bytes, extent.scalar_line), (bytes, 2), "{text}");
        }
    }
}
