//! The attribute `#[quorate_testkit::test]`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemFn, MetaNameValue, Token, parse_macro_input, punctuated::Punctuated};

/// Declares a test that runs on the simulated machine. The function may be `async`, and may return a `Result`.
/// It cannot have the attribute `should_panic`.
///
/// Each argument calls the method of `quorate_testkit::runner::Test` that has its name.
///
/// ```ignore
/// #[quorate_testkit::test]
/// async fn idle_session_stays_open() {}
///
/// #[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
/// async fn killed_holder_loses_its_lock() {}
/// ```
#[proc_macro_attribute]
pub fn test(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let options = parse_macro_input!(arguments with Punctuated::<MetaNameValue, Token![,]>::parse_terminated);
    let options = options.iter().map(|MetaNameValue { path, value, .. }| quote!(.#path(#value)));
    let mut function = parse_macro_input!(function as ItemFn);
    let attributes = std::mem::take(&mut function.attrs);
    let name = &function.sig.ident;
    let run = match function.sig.asyncness {
        Some(_) => quote!(run_async(|| ::std::boxed::Box::pin(#name()))),
        None => quote!(run(#name)),
    };
    let test = quote! {
        #[::core::prelude::v1::test]
        #(#attributes)*
        fn #name() -> ::std::process::ExitCode {
            #function
            ::quorate_testkit::runner::Test::new(::core::module_path!(), ::core::stringify!(#name)) #(#options)* .#run
        }
    };
    test.into()
}
