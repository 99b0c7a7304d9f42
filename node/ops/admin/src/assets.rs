//! The dashboard's static files, embedded by `build.rs`.

/// URL path, content type and content.
type File = (&'static str, &'static str, &'static [u8]);

include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// Allows only same-origin resources and requests, and forbids framing.
pub(crate) const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                                 img-src 'self' data:; connect-src 'self'; base-uri 'none'; \
                                 form-action 'none'; frame-ancestors 'none'";

/// Returns the content type and content of the file at `path`.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static [u8])> {
    let path = if path == "/" { "/index.html" } else { path };
    let (_, content_type, content) = FILES.iter().find(|(name, ..)| *name == path)?;
    Some((content_type, content))
}
