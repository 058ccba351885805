//! Configures the S3 client from the environment and the user's profile, in the order of precedence of AWS's own
//! tools.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::profile::{Profile, ProfileKeys, Variables};
use crate::{Error, Kind};

pub(crate) const ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";

pub(crate) fn variables() -> Variables {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    let variables = std::env::vars_os().filter_map(text);
    variables.filter(|(_, value)| !value.is_empty()).collect()
}

fn is_on(variables: &Variables, name: &str) -> bool {
    let value = variables.get(name).map(|value| value.to_lowercase());
    value.is_some_and(|value| ["true", "1", "yes", "on"].contains(&value.as_str()))
}

/// Returns whether requests go without a signature, as for a public bucket.
pub(crate) fn is_anonymous(variables: &Variables) -> bool {
    is_on(variables, "AWS_SKIP_SIGNATURE")
}

/// Returns the configured builder, without sending any request.
pub(crate) fn builder(variables: &Variables) -> Result<AmazonS3Builder, Error> {
    let profile = Profile::of(variables);
    let settings = profile.settings();
    let mut builder = AmazonS3Builder::new();
    let region = variables
        .get("AWS_DEFAULT_REGION")
        .or(settings.get("region"));
    for (key, value) in [
        (Key::Region, region),
        (Key::Endpoint, settings.get("endpoint_url")),
        (
            Key::MetadataEndpoint,
            variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT"),
        ),
    ] {
        if let Some(value) = value {
            builder = builder.with_config(key, value.trim_end_matches('/'));
        }
    }
    for (name, value) in variables
        .iter()
        .filter(|(name, _)| name.starts_with("AWS_"))
    {
        if let Ok(key) = name.to_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let value = |key| builder.get_config_value(&key);
    let endpoint = value(Key::S3Endpoint).or(value(Key::Endpoint));
    if let Some(endpoint) = &endpoint
        && !["http://", "https://"]
            .iter()
            .any(|scheme| endpoint.starts_with(scheme))
    {
        let message = "AWS_ENDPOINT_URL must start with https:// or http://";
        return Err(Error::new(Kind::Invalid, message));
    }

    let has = |name: &str| variables.contains_key(name);
    let has_identity = has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN");
    if has("AWS_ACCESS_KEY_ID") || is_anonymous(variables) || has_identity && !has("AWS_PROFILE") {
        return Ok(builder);
    }
    let has_setting = |names: &[&str]| names.iter().any(|name| settings.contains_key(*name));
    let refuse = |message: String| Err(Error::new(Kind::Refused, message));
    let name = &profile.name;
    if has_setting(&["role_arn", "sso_session", "sso_start_url"]) {
        return refuse(format!(
            "the AWS profile {name} assumes a role or uses single sign-on; use a second profile with \
             `credential_process = aws configure export-credentials --profile {name}`"
        ));
    }
    if has_setting(&["aws_access_key_id", "credential_process"]) {
        return Ok(builder.with_credentials(Arc::new(ProfileKeys::new(profile))));
    }
    if has("AWS_PROFILE") && settings.is_empty() {
        return refuse(format!(
            "the AWS profile {name} does not exist; check AWS_PROFILE"
        ));
    }
    let is_container = has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        || has("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
    // The role of an EC2 instance is of no use at another store.
    let is_amazon = endpoint.is_none_or(|endpoint| endpoint.contains(".amazonaws.com"));
    let asks_instance = !is_on(variables, "AWS_EC2_METADATA_DISABLED")
        && (is_amazon || value(Key::MetadataEndpoint).is_some());
    if has_identity || is_container || asks_instance {
        return Ok(builder);
    }
    refuse(format!("there are no credentials for S3; {ADVICE}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only configures a builder. No client exists, so nothing can be sent.
    fn configured(config: &str, further: &[(&str, &str)]) -> Result<AmazonS3Builder, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, config).unwrap();
        let own = [
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
            ("AWS_CONFIG_FILE", file.path().to_str().unwrap()),
        ];
        let pairs = own.iter().chain(further);
        builder(
            &pairs
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        )
    }

    #[test]
    fn variables_override_the_profile() {
        let config =
            "[default]\nregion = profile\nendpoint_url = http://127.0.0.1:2\naws_access_key_id = a";
        let (default, region) = (("AWS_DEFAULT_REGION", "default"), ("AWS_REGION", "region"));
        for (variables, expected) in [
            (&[][..], "profile"),
            (&[default], "default"),
            (&[default, region], "region"),
        ] {
            let builder = configured(config, variables).unwrap();
            assert_eq!(builder.get_config_value(&Key::Region).unwrap(), expected);
            assert_eq!(
                builder.get_config_value(&Key::Endpoint).unwrap(),
                "http://127.0.0.1:1"
            );
        }
    }

    #[test]
    fn unusable_credentials_are_named_before_any_request() {
        for (config, variables, cause) in [
            ("", &[][..], "there are no credentials"),
            ("", &[("AWS_PROFILE", "work")], "work does not exist"),
            (
                "[default]\nsso_session = a",
                &[],
                "export-credentials --profile default",
            ),
            (
                "",
                &[("AWS_ENDPOINT_URL", "127.0.0.1:1")],
                "must start with",
            ),
        ] {
            let refused = configured(config, variables)
                .map(drop)
                .unwrap_err()
                .to_string();
            assert!(refused.contains(cause), "{refused}");
        }
    }
}
