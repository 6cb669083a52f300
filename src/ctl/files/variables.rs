//! Decides which variables a file with `format: env` may set.
//!
//! The names come from keys, so whoever may write the prefix chooses them. Some variables make a
//! program load other code, which would give this writer the rights of the reading service.

/// Variables with which loaders, shells and common runtimes find code or trust. No such list is
/// complete, which is why each entry must have `variables`.
const DANGEROUS: &str = "\
    LD_* GCONV_PATH GLIBC_TUNABLES HOSTALIASES LOCPATH MALLOC_TRACE NLSPATH \
    PATH HOME SHELL TMPDIR XDG_* EDITOR VISUAL PAGER LESSOPEN \
    BASH_* BASHOPTS CDPATH IFS PROMPT_COMMAND PS4 SHELLOPTS ZDOTDIR \
    PYTHONHOME PYTHONPATH PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS PERL5* PERLLIB \
    RUBYLIB RUBYOPT GEM_HOME GEM_PATH NODE_OPTIONS NODE_PATH PHPRC PHP_INI_SCAN_DIR \
    LUA_CPATH* LUA_INIT* LUA_PATH* DOTNET_STARTUP_HOOKS \
    CLASSPATH JAVA_HOME JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS \
    GIT_ASKPASS GIT_CONFIG* GIT_EXEC_PATH GIT_SSH GIT_SSH_COMMAND SSH_ASKPASS \
    OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES SSL_CERT_DIR SSL_CERT_FILE";

/// The setting `variables`: whole names, and beginnings with a `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Variables(pub(super) Vec<String>);

impl Variables {
    /// Returns why a key may not set this variable, if it may not.
    pub(super) fn refusal(&self, name: &str) -> Option<&'static str> {
        if self.0.iter().any(|listed| listed == name) {
            None
        } else if !self.0.iter().any(|pattern| matches(pattern, name)) {
            Some("is not in `variables`")
        } else if DANGEROUS.split(' ').any(|pattern| matches(pattern, name)) {
            Some("can take over the program that reads the file")
        } else {
            None
        }
    }
}

/// Reads one item of `variables`.
pub(super) fn pattern(text: &str) -> Result<String, String> {
    let stem = text.strip_suffix('*').unwrap_or(text);
    match variable(stem) {
        Some(name) if name == stem => Ok(text.to_owned()),
        _ => Err("a name in upper case such as DB_HOST, or a pattern such as APP_*".to_owned()),
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |stem| name.starts_with(stem))
}

/// Turns a key into the name of a variable: `db/max-size` becomes `DB_MAX_SIZE`.
pub(super) fn variable(name: &str) -> Option<String> {
    let letter = |letter: char| {
        if letter.is_ascii_alphanumeric() { letter.to_ascii_uppercase() } else { '_' }
    };
    let name: String = name.chars().map(letter).collect();
    name.starts_with(|first: char| first.is_ascii_uppercase() || first == '_').then_some(name)
}
