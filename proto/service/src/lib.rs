//! The attribute for implementations of tonic's service traits. It must not know any service.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{FnArg, ImplItem, ItemImpl, ReturnType, parse_macro_input, parse_quote};

/// Use it in place of `#[tonic::async_trait]`, on an `impl` without generics whose methods take
/// `&self` and the request.
///
/// The traits' methods have lifetime bounds, and under those the compiler does not cache its proofs
/// that a future is `Send` (rust-lang/rust#87012). That took a third of the time to check the server.
/// This attribute moves each body into a method without bounds, which the trait's method calls.
#[proc_macro_attribute]
pub fn grpc_service(_: TokenStream, input: TokenStream) -> TokenStream {
    expand(parse_macro_input!(input)).unwrap_or_else(|error| error.to_compile_error().into())
}

fn expand(mut service: ItemImpl) -> syn::Result<TokenStream> {
    let Some((service_trait, _)) = service.trait_.clone() else {
        return Err(syn::Error::new_spanned(&service.self_ty, "expected `impl Service for Type`"));
    };
    let mut signatures = Vec::new();
    let mut bodies = Vec::new();
    for item in &mut service.items {
        let ImplItem::Fn(method) = item else { continue };
        let inputs: Vec<_> = method.sig.inputs.iter().collect();
        let ([FnArg::Receiver(receiver), FnArg::Typed(request)], ReturnType::Type(_, output)) =
            (inputs.as_slice(), &method.sig.output)
        else {
            let expected = "expected `async fn name(&self, request: Request<_>) -> Result<_, _>`";
            return Err(syn::Error::new_spanned(&method.sig, expected));
        };
        let name = &method.sig.ident;
        let boxed = format_ident!("boxed_{}", name);
        let attributes = &method.attrs;
        let block = &method.block;
        let pattern = &request.pat;
        let request = &request.ty;
        let future = quote!(::std::future::Future<Output = #output> + Send);
        let signature = quote!(fn #boxed(#receiver, __request: #request) -> ::std::pin::Pin<Box<dyn #future + '_>>);
        bodies.push(quote! {
            #(#attributes)*
            #signature {
                Box::pin(async move {
                    // Gives `?` and `return` the type that they would have in an `async fn`.
                    if let Some(output) = None::<#output> {
                        return output;
                    }
                    let #pattern = { __request };
                    let output: #output = #block;
                    output
                })
            }
        });
        signatures.push(signature);
        *item = parse_quote! {
            fn #name<'service, 'future>(
                &'service self,
                request: #request,
            ) -> ::std::pin::Pin<Box<dyn #future + 'future>>
            where
                'service: 'future,
                Self: 'future,
            {
                BoxedMethods::#boxed(self, request)
            }
        };
    }
    let service_type = &service.self_ty;
    let expanded = quote! {
        const _: () = {
            trait BoxedMethods: #service_trait {
                #(#signatures;)*
            }

            impl BoxedMethods for #service_type {
                #(#bodies)*
            }

            #service
        };
    };
    Ok(expanded.into())
}
