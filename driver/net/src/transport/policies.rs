//! The certificate policies of a chain (RFC 5280, section 6.1). webpki ignores them, and Go does not.

use std::collections::BTreeSet;

use x509_parser::prelude::{ParsedExtension, X509Certificate};

/// The identifier 2.5.29.32.0, which stands for every policy.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// Whether a chain has a policy in common, or none of its certificates requires that. The chain begins
/// below its trusted root, and ends with the holder's certificate.
pub(super) fn has_required_policy(chain: &[X509Certificate<'_>]) -> bool {
    // The further certificates until a policy is required, `ANY` stops counting, and mappings do.
    let [mut explicit, mut any, mut mapping] = [u32::MAX; 3];
    let mut valid = BTreeSet::from([ANY]);
    for (position, certificate) in chain.iter().enumerate() {
        let is_last = position + 1 == chain.len();
        let counts = is_last || certificate.subject() != certificate.issuer();
        let extensions = || certificate.extensions().iter().map(|it| it.parsed_extension());
        let own = extensions().flat_map(|extension| match extension {
            ParsedExtension::CertificatePolicies(policies) => &policies[..],
            _ => &[],
        });
        let mut own: BTreeSet<_> = own.map(|it| it.policy_id.as_bytes()).collect();
        let inherits = own.remove(ANY) && (any > 0 || !counts);
        own.retain(|policy| valid.contains(policy) || valid.contains(ANY));
        own.extend(valid.iter().filter(|_| inherits));
        valid.clone_from(&own);
        let may_map = mapping > 0;
        [explicit, any, mapping] =
            [explicit, any, mapping].map(|left| left.saturating_sub(counts.into()));
        for extension in extensions() {
            match extension {
                ParsedExtension::PolicyMappings(list) if !is_last => {
                    let from = list.mappings.iter().map(|it| it.issuer_domain_policy.as_bytes());
                    from.for_each(|policy| _ = valid.remove(policy));
                    let applies =
                        |from: &[u8]| may_map && (own.contains(from) || own.contains(ANY));
                    let mapped = list
                        .mappings
                        .iter()
                        .filter(|it| applies(it.issuer_domain_policy.as_bytes()));
                    valid.extend(mapped.map(|it| it.subject_domain_policy.as_bytes()));
                }
                ParsedExtension::PolicyConstraints(limits) => {
                    explicit = explicit.min(limits.require_explicit_policy.unwrap_or(u32::MAX));
                    mapping = mapping.min(limits.inhibit_policy_mapping.unwrap_or(u32::MAX));
                }
                ParsedExtension::InhibitAnyPolicy(limit) => any = any.min(limit.skip_certs),
                _ => {}
            }
        }
    }
    explicit > 0 || !valid.is_empty()
}
