//! `#[derive(Settings)]`, which the crate `declaration` documents and exports.

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Expr, Field, GenericArgument, Ident, ItemStruct, Meta, PathArguments, Token, Type,
    parse_macro_input, parse_quote,
};

/// Generates the struct of optional values, and a module with the name of each setting as a constant.
///
/// Besides the fields of a `Declaration`, `#[setting]` takes `asked = TYPE` for a value that may be open, and
/// `text = FUNCTION` for one without `Display`. `#[asked(FIELDS)]` on the struct adds fields to the optional values.
#[proc_macro_derive(Settings, attributes(setting, asked))]
pub fn derive_settings(input: TokenStream) -> TokenStream {
    let group = parse_macro_input!(input as ItemStruct);
    expand(&group).unwrap_or_else(|error| error.into_compile_error().into())
}

/// The code that one field adds to each generated item.
struct Parts {
    field: Field,
    apply: Expr,
    to_asked: Expr,
    declare: Expr,
    visit: Expr,
    parse: Expr,
    copy: Expr,
}

fn expand(group: &ItemStruct) -> syn::Result<TokenStream> {
    let name = &group.ident;
    let asked = format_ident!("Asked{name}");
    let keys = format_ident!("{}_keys", name.to_string().to_lowercase());
    let (mut parts, mut constants) = (Vec::new(), Vec::new());
    for field in group
        .fields
        .iter()
        .filter(|field| !has(field, "arg", "skip"))
    {
        let Some(ident) = &field.ident else { continue };
        if has(field, "command", "flatten") {
            parts.push(of_group(ident, &field.ty));
            continue;
        }
        let key = ident.to_string().replace('_', "-");
        let constant = format_ident!("{}", ident.to_string().to_uppercase());
        constants.push(quote!(pub const #constant: &str = #key;));
        let mut entries = entries(&group.attrs, "setting")?;
        entries.extend(self::entries(&field.attrs, "setting")?);
        parts.push(of_setting(ident, &key, &field.ty, &entries));
    }
    let mut further = Vec::new();
    for attribute in named(&group.attrs, "asked") {
        further.push(&attribute.meta.require_list()?.tokens);
    }
    let each = |part: fn(&Parts) -> &Expr| Vec::from_iter(parts.iter().map(part));
    let fields = parts.iter().map(|parts| &parts.field);
    let (apply, to_asked) = (each(|parts| &parts.apply), each(|parts| &parts.to_asked));
    let (declare, visit) = (each(|parts| &parts.declare), each(|parts| &parts.visit));
    let (parse, copy) = (each(|parts| &parts.parse), each(|parts| &parts.copy));
    let code = quote! {
        /// The names of these settings.
        #[allow(dead_code, unreachable_pub)]
        pub mod #keys { #(#constants)* }

        /// The values that a source gives to these settings.
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct #asked { #(#fields,)* #(#further)* }

        impl declaration::Settings for #name {
            type Asked = #asked;
            fn defaults() -> &'static Self {
                static DEFAULTS: std::sync::LazyLock<#name> = std::sync::LazyLock::new(declaration::declared_defaults);
                &DEFAULTS
            }
            fn apply(&mut self, asked: &#asked) { #(#apply;)* }
            fn to_asked(&self) -> #asked {
                let mut asked = #asked::default();
                #(#to_asked;)*
                asked
            }
        }

        impl declaration::Values for #asked {
            fn declarations() -> &'static [declaration::Declaration] {
                static ALL: std::sync::LazyLock<Vec<declaration::Declaration>> = std::sync::LazyLock::new(|| {
                    let mut all = Vec::new();
                    #(#declare;)*
                    all
                });
                &ALL
            }
            fn each(&self, visit: &mut dyn FnMut(&'static str, Option<declaration::Format<'_>>)) { #(#visit;)* }
            fn parse(&mut self, name: &str, text: &str) -> Result<bool, declaration::Refused> {
                static FLAGS: std::sync::LazyLock<clap::Command> = std::sync::LazyLock::new(declaration::command::<#name>);
                #(#parse;)*
                Ok(false)
            }
            fn copy(&mut self, other: &Self, wanted: &mut dyn FnMut(&'static str) -> bool) { #(#copy;)* }
        }
    };
    Ok(code.into())
}

/// Returns the code for a field that is a group of settings itself.
fn of_group(field: &Ident, group: &Type) -> Parts {
    let asked = quote!(<#group as declaration::Settings>::Asked);
    Parts {
        field: parse_quote!(pub #field: #asked),
        apply: parse_quote!(declaration::Settings::apply(&mut self.#field, &asked.#field)),
        to_asked: parse_quote!(asked.#field = declaration::Settings::to_asked(&self.#field)),
        declare: parse_quote!(all.extend(<#asked as declaration::Values>::declarations())),
        visit: parse_quote!(self.#field.each(visit)),
        parse: parse_quote!(if self.#field.parse(name, text)? { return Ok(true); }),
        copy: parse_quote!(self.#field.copy(&other.#field, wanted)),
    }
}

fn of_setting(field: &Ident, key: &str, declared: &Type, entries: &[(Ident, Expr)]) -> Parts {
    let entry = |name: &str| {
        entries
            .iter()
            .rfind(|(own, _)| own == name)
            .map(|(_, value)| value)
    };
    let optional = optional(declared);
    let value = optional.unwrap_or(declared);
    let own = quote!(self.#field.clone());
    let (asked, parsed, settled, to_asked) = match (entry("asked"), optional) {
        (Some(open), _) => (
            open.to_token_stream(),
            quote!(declaration::parse_open(name, text)?),
            quote!(asked.#field.as_ref().and_then(declaration::Open::settled)),
            quote!(Some(#own.into())),
        ),
        (None, optional) => (
            value.to_token_stream(),
            quote!(declaration::parse_flag(&FLAGS, name, text)?),
            optional.map_or(
                quote!(asked.#field.clone()),
                |_| quote!(asked.#field.clone().map(Some)),
            ),
            optional.map_or(quote!(Some(#own)), |_| own),
        ),
    };
    let text = match (entry("text"), asked.to_string().as_str()) {
        (Some(function), _) => quote!(#function(value)),
        (None, "PathBuf") => quote!(value.display().to_string()),
        (None, "Duration") => quote!(value.as_secs().to_string()),
        (None, _) => quote!(value.to_string()),
    };
    let facts = entries
        .iter()
        .filter(|(name, _)| name != "asked" && name != "text");
    let (names, values): (Vec<_>, Vec<_>) = facts.cloned().unzip();
    Parts {
        field: parse_quote!(pub #field: Option<#asked>),
        apply: parse_quote!(if let Some(value) = #settled { self.#field = value; }),
        to_asked: parse_quote!(asked.#field = #to_asked),
        declare: parse_quote!({
            all.push(declaration::Declaration { name: #key, ..Default::default() });
            #(if let Some(last) = all.last_mut() { last.#names = #values; })*
        }),
        visit: parse_quote!(match &self.#field {
            Some(value) => visit(#key, Some(&|| #text)),
            None => visit(#key, None),
        }),
        parse: parse_quote!(if name == #key { self.#field = Some(#parsed); return Ok(true); }),
        copy: parse_quote!(if wanted(#key) { self.#field.clone_from(&other.#field); }),
    }
}

fn named<'a>(attributes: &'a [Attribute], name: &'a str) -> impl Iterator<Item = &'a Attribute> {
    attributes
        .iter()
        .filter(move |attribute| attribute.path().is_ident(name))
}

/// Returns the `KEY = VALUE` entries of the attributes with this `name`. A key alone has the value `true`.
fn entries(attributes: &[Attribute], name: &str) -> syn::Result<Vec<(Ident, Expr)>> {
    let mut entries = Vec::new();
    for attribute in named(attributes, name) {
        for meta in attribute.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)? {
            let key = meta.path().require_ident()?.clone();
            entries.push(match meta {
                Meta::NameValue(entry) => (key, entry.value),
                Meta::Path(_) | Meta::List(_) => (key, parse_quote!(true)),
            });
        }
    }
    Ok(entries)
}

/// Whether one of clap's attributes of `field` has this `key`. Clap itself reports a malformed one.
fn has(field: &Field, attribute: &str, key: &str) -> bool {
    entries(&field.attrs, attribute).is_ok_and(|all| all.iter().any(|(own, _)| own == key))
}

/// Returns `T` if the type is written as `Option<T>`, which clap too takes for a flag without a default.
fn optional(declared: &Type) -> Option<&Type> {
    let Type::Path(path) = declared else {
        return None;
    };
    let last = path
        .path
        .segments
        .last()
        .filter(|last| last.ident == "Option")?;
    let PathArguments::AngleBracketed(generics) = &last.arguments else {
        return None;
    };
    match generics.args.first()? {
        GenericArgument::Type(inner) => Some(inner),
        _ => None,
    }
}
