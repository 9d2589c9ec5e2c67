//! The items that 0.2.0 (commit 01deaf8) added.

/// Checks the type of each expression, given the parameters before its block.
macro_rules! api {
    ($($parameters:tt { $($expression:expr => $type:ty;)* })*) => {
        $($(const _: () = {
            #[allow(unused_variables, unused_mut, reason = "the expressions of a block share its parameters")]
            async fn check $parameters {
                let _: $type = $expression;
            }
        };)*)*
    };
}

/// Checks that the types are `Debug`, `Send`, `Sync` and `Unpin`, and implement the traits in brackets.
macro_rules! implements {
    ($($traits:tt for $($type:ty),+;)*) => { $($(implements!(@one $type, $traits);)+)* };
    (@one $type:ty, [$($traits:tt)*]) => {
        const _: () = {
            fn check<T: std::fmt::Debug + Send + Sync + Unpin + $($traits)*>() {}
            let _ = check::<$type>;
        };
    };
}

/// Checks the types of fields.
macro_rules! fields {
    ($($owner:ty { $($field:ident: $type:ty),* $(,)? })*) => {
        $(const _: fn($owner) = |it| { $(let _: &$type = &it.$field;)* };)*
    };
}

/// Stands for an argument whose type this crate does not import.
fn any<T>() -> T {
    unreachable!("this program is only compiled")
}

fn future<T>(_: impl Future<Output = T> + Send + 'static) -> T {
    any()
}

fn stream<T>(_: impl futures_util::Stream<Item = T> + Send + Unpin + 'static) -> T {
    any()
}

mod recipes;
mod sdk;
mod sidecar;
mod tls;
