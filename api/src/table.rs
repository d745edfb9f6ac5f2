//! The endpoint table, which declares each endpoint once with its path, handler and documentation.
//! The server's routes and the OpenAPI document are both generated from it, so they cannot differ.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::dev::Handler;
use actix_web::http::header::{ALLOW, HeaderValue};
use actix_web::middleware::from_fn;
use actix_web::{
    FromRequest, HttpRequest, HttpResponse, Resource, Responder, ResponseError as _, Route, guard,
    web,
};
use spanmq_api_model::{ErrorBody, Page};
use utoipa::openapi::content::ContentBuilder;
use utoipa::openapi::path::{
    HttpMethod, OperationBuilder, Parameter, ParameterBuilder, ParameterIn, PathItem, PathsBuilder,
};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::response::{Response, ResponseBuilder};
use utoipa::openapi::schema::{ArrayBuilder, ComponentsBuilder, ObjectBuilder, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    Content, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Required, Schema, ServerBuilder,
};
use utoipa::{IntoParams, PartialSchema as _, ToSchema};

use crate::error::ApiError;
use crate::paths::is_linearizable;
use crate::unknown_parameters::report_unknown_parameters;

/// The paths that a restore writes to. One retained message, or one link with its certificates, can
/// exceed `dashboard.max_body_size`. Only administrators get as far as sending these bodies.
const RESTORE_PATHS: [&str; 2] = ["/backup/import", "/cluster/links"];
/// Their least body limit: the largest change, 8 MiB, in Base64 or as escaped JSON text.
const RESTORE_BODY_BYTES: usize = 20 << 20;

type Schemas = Vec<(String, RefOr<Schema>)>;

/// The OpenAPI documentation of one operation.
#[derive(Default)]
pub(crate) struct Op {
    tag: &'static str,
    summary: &'static str,
    params: Vec<Parameter>,
    body: Option<Content>,
    responses: Vec<(u16, Option<(&'static str, Content)>)>,
    /// Functions that add the schemas to which the operation refers. Only the document needs them,
    /// and building them for each HTTP worker would slow the node's start.
    schemas: Vec<fn(&mut Schemas)>,
    open: bool,
    is_conditional: bool,
}

/// Starts building the documentation of an operation.
pub(crate) fn op(tag: &'static str, summary: &'static str) -> Op {
    Op { tag, summary, ..Op::default() }
}

impl Op {
    /// Marks the operation as needing no credentials.
    pub(crate) fn open(mut self) -> Self {
        self.open = true;
        self
    }

    /// Documents `If-Match`, for a handler that takes a [`Seen`](crate::revisions::Seen).
    pub(crate) fn conditional(mut self) -> Self {
        self.is_conditional = true;
        self.fails(&[400, 412])
    }

    pub(crate) fn query<Q: IntoParams>(mut self) -> Self {
        self.params.extend(Q::into_params(|| Some(ParameterIn::Query)));
        self
    }

    pub(crate) fn body<B: ToSchema>(mut self) -> Self {
        self.body = Some(self.content::<B>());
        self.fails(&[400, 413, 415])
    }

    pub(crate) fn body_list<B: ToSchema>(mut self) -> Self {
        self.body = Some(self.list_content::<B>());
        self.fails(&[400, 413, 415])
    }

    pub(crate) fn json<T: ToSchema>(mut self, status: u16) -> Self {
        let content = self.content::<T>();
        self.answer(status, "application/json", content)
    }

    /// Documents a paginated response. Each row type gets its own page schema, named `PageOf` plus
    /// the type's name.
    pub(crate) fn page<T: ToSchema>(mut self) -> Self {
        self.reference::<T>();
        self.schemas.push(|schemas| {
            Page::<T>::schemas(schemas);
            schemas.push((page_name::<T>(), Page::<T>::schema()));
        });
        let schema = RefOr::<Schema>::Ref(Ref::from_schema_name(page_name::<T>()));
        let content = ContentBuilder::new().schema(Some(schema)).build();
        self.answer(200, "application/json", content)
    }

    pub(crate) fn list<T: ToSchema>(mut self, status: u16) -> Self {
        let content = self.list_content::<T>();
        self.answer(status, "application/json", content)
    }

    pub(crate) fn text(self, status: u16) -> Self {
        self.answer(status, "text/plain", Content::new(Some(string())))
    }

    pub(crate) fn gzip(self, status: u16) -> Self {
        self.answer(status, "application/gzip", Content::new(Some(string())))
    }

    pub(crate) fn event_stream(self, status: u16) -> Self {
        self.answer(status, "text/event-stream", Content::new(Some(string())))
    }

    /// Documents a response with JSON of any shape.
    pub(crate) fn any_json(self, status: u16) -> Self {
        let content = Content::new(Some(Schema::from(ObjectBuilder::new().build())));
        self.answer(status, "application/json", content)
    }

    pub(crate) fn empty(mut self, status: u16) -> Self {
        self.responses.push((status, None));
        self
    }

    /// Documents error responses that have the common error body.
    pub(crate) fn fails(mut self, statuses: &[u16]) -> Self {
        for status in statuses {
            if !self.responses.iter().any(|(known, _)| known == status) {
                self = self.json::<ErrorBody>(*status);
            }
        }
        self
    }

    fn answer(mut self, status: u16, kind: &'static str, content: Content) -> Self {
        self.responses.push((status, Some((kind, content))));
        self
    }

    fn content<T: ToSchema>(&mut self) -> Content {
        ContentBuilder::new().schema(Some(self.reference::<T>())).build()
    }

    fn list_content<T: ToSchema>(&mut self) -> Content {
        let items = self.reference::<T>();
        ContentBuilder::new().schema(Some(ArrayBuilder::new().items(items))).build()
    }

    fn reference<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push(|schemas| {
            T::schemas(schemas);
            schemas.push((T::name().into_owned(), T::schema()));
        });
        RefOr::Ref(Ref::from_schema_name(T::name()))
    }
}

fn page_name<T: ToSchema>() -> String {
    format!("PageOf{}", T::name())
}

struct Endpoint {
    path: &'static str,
    method: HttpMethod,
    op: Op,
}

/// A path with the routes of its HTTP methods.
struct Methods {
    path: &'static str,
    routes: Vec<Route>,
    allow: String,
}

/// All endpoints, in the order in which they are matched.
#[derive(Default)]
pub(crate) struct Table {
    resources: Vec<Methods>,
    entries: Vec<Endpoint>,
}

/// Defines `table.get(path, op, handler)` and the same for the other HTTP methods.
macro_rules! methods {
    ($($name:ident $method:ident $route:expr;)*) => { $(
        pub(crate) fn $name<F, A>(&mut self, path: &'static str, op: Op, handler: F)
        where
            F: Handler<A>,
            A: FromRequest + 'static,
            F::Output: Responder + 'static,
        {
            self.add(path, HttpMethod::$method, $route.to(handler), op);
        }
    )* };
}

impl Table {
    methods! {
        get Get web::route().guard(guard::Any(guard::Get()).or(guard::Head()));
        post Post web::post();
        put Put web::put();
        delete Delete web::delete();
    }

    fn add(&mut self, path: &'static str, method: HttpMethod, route: Route, op: Op) {
        let head = if method == HttpMethod::Get { ", HEAD" } else { "" };
        let name = verb(&method).to_ascii_uppercase() + head;
        let known: Arc<[String]> =
            op.params.iter().map(|parameter| parameter.name.clone()).collect();
        let route = route.wrap(from_fn(move |request, next| {
            report_unknown_parameters(known.clone(), request, next)
        }));
        match self.resources.iter_mut().find(|known| known.path == path) {
            Some(known) => {
                known.allow = format!("{}, {name}", known.allow);
                known.routes.push(route);
            }
            None => self.resources.push(Methods { path, routes: vec![route], allow: name }),
        }
        self.entries.push(Endpoint { path, method, op });
    }

    /// Registers the routes with one resource per path, so that an unsupported method gets 405
    /// instead of 404.
    pub(crate) fn install(self, config: &mut web::ServiceConfig, body_bytes_max: usize) {
        for Methods { path, routes, allow } in self.resources {
            let least = if RESTORE_PATHS.contains(&path) { RESTORE_BODY_BYTES } else { 0 };
            let limit = web::PayloadConfig::new(body_bytes_max.max(least));
            let resource = Resource::new(path).app_data(limit);
            let resource = routes.into_iter().fold(resource, Resource::route);
            let allow: Arc<str> = allow.into();
            let wrong = move |request: HttpRequest| {
                let allow = allow.clone();
                async move { wrong_method(&request, &allow) }
            };
            config.service(resource.default_service(web::to(wrong)));
        }
    }

    /// Builds the OpenAPI document, with base path `/api/v5`.
    pub(crate) fn document(self) -> OpenApi {
        let mut paths = PathsBuilder::new();
        let mut schemas = Schemas::new();
        for entry in self.entries {
            entry.op.schemas.iter().for_each(|add| add(&mut schemas));
            // Strip regular expressions from path parameters, because OpenAPI does not support
            // them.
            let path = entry.path.replace(":.+}", "}");
            let operation = operation(&path, &entry.method, entry.op);
            paths = paths.path(path, PathItem::new(entry.method, operation));
        }
        let components = ComponentsBuilder::new()
            .schemas_from_iter(BTreeMap::from_iter(schemas))
            .security_scheme("basic", SecurityScheme::Http(Http::new(HttpAuthScheme::Basic)))
            .security_scheme("bearer", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
        OpenApiBuilder::new()
            .info(
                InfoBuilder::new()
                    .title("SpanMQ")
                    .description(Some("Management API of a SpanMQ cluster, through any node."))
                    .version(env!("CARGO_PKG_VERSION")),
            )
            .servers(Some([ServerBuilder::new().url("/api/v5").build()]))
            .paths(paths)
            .components(Some(components.build()))
            .build()
    }
}

fn operation(path: &str, method: &HttpMethod, op: Op) -> OperationBuilder {
    let open = op.open;
    let op = if open { op } else { op.fails(&[401, 403]) };
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let id = std::iter::once(verb(method)).chain(words).collect::<Vec<_>>().join("_");
    let consistency_parameter =
        (*method == HttpMethod::Get && is_linearizable(path)).then(consistency);
    let mut builder = OperationBuilder::new()
        .tag(op.tag)
        .operation_id(Some(id))
        .summary(Some(op.summary))
        .parameters(Some(path_parameters(path)))
        .parameters(Some(op.params))
        .parameters(Some(consistency_parameter))
        .parameters(Some(op.is_conditional.then(if_match)));
    if let Some(content) = op.body {
        let body = RequestBodyBuilder::new()
            .required(Some(Required::True))
            .content("application/json", content);
        builder = builder.request_body(Some(body.build()));
    }
    // Group the responses by HTTP status, because one status may have several content types.
    let mut responses = BTreeMap::<u16, Vec<(&str, Content)>>::new();
    for (status, content) in op.responses {
        responses.entry(status).or_default().extend(content);
    }
    for (status, contents) in responses {
        builder = builder.response(status.to_string(), response(status, contents));
    }
    // `/status` answers with or without credentials.
    if open || path == "/status" {
        builder = builder.security(SecurityRequirement::default());
    }
    match open {
        true => builder,
        false => builder
            .security(SecurityRequirement::new("basic", [""; 0]))
            .security(SecurityRequirement::new("bearer", [""; 0])),
    }
}

fn string() -> Schema {
    ObjectBuilder::new().schema_type(Type::String).build().into()
}

fn verb(method: &HttpMethod) -> &'static str {
    match method {
        HttpMethod::Get => "get",
        HttpMethod::Post => "post",
        HttpMethod::Put => "put",
        _ => "delete",
    }
}

fn consistency() -> Parameter {
    ParameterBuilder::new()
        .name("consistency")
        .parameter_in(ParameterIn::Query)
        .description(Some("`local` reads this node's state without checking with the leader."))
        .schema(Some(string()))
        .build()
}

fn if_match() -> Parameter {
    let text = "The ETag or `revision` that the change is based on; 0 if the resource did not exist. \
                The request fails with 412 if the resource has another one.";
    ParameterBuilder::new()
        .name("If-Match")
        .parameter_in(ParameterIn::Header)
        .description(Some(text))
        .schema(Some(string()))
        .build()
}

fn path_parameters(path: &str) -> Vec<Parameter> {
    let names = path.split('{').skip(1).filter_map(|rest| rest.split('}').next());
    let parameter = |name: &str| {
        ParameterBuilder::new()
            .name(name)
            .parameter_in(ParameterIn::Path)
            .required(Required::True)
            .schema(Some(string()))
            .build()
    };
    names.map(parameter).collect()
}

fn response(status: u16, contents: Vec<(&'static str, Content)>) -> Response {
    let description = match status {
        200 => "Success.",
        201 => "Created.",
        202 => "Accepted, but no subscriber matches.",
        204 => "Success; the response has no body.",
        207 => "Some items were refused.",
        400 => "The request is invalid.",
        401 => "The credentials are missing or invalid.",
        403 => "The caller lacks the required permission.",
        404 => "The resource does not exist.",
        409 => "The request conflicts with the current state.",
        412 => "The resource was changed concurrently; read it again.",
        413 => {
            "The body is larger than `dashboard.max_body_size` allows, has more values than the node's memory allows, or a change exceeds 8 MiB."
        }
        415 => "The body is not JSON.",
        429 => "Too many requests or failures; wait as Retry-After says.",
        503 => "The cluster or the target node is unavailable; wait as Retry-After says.",
        _ => "Internal error on the node.",
    };
    let builder = ResponseBuilder::new().description(description);
    let add = |builder: ResponseBuilder, (kind, content)| builder.content(kind, content);
    contents.into_iter().fold(builder, add).build()
}

/// The 405 response, with the `Allow` header that RFC 9110 requires.
fn wrong_method(request: &HttpRequest, allow: &str) -> HttpResponse {
    let message = format!("{} allows {allow}, not {}", request.path(), request.method());
    let mut response = ApiError::new(405, "METHOD_NOT_ALLOWED", message).error_response();
    if let Ok(allow) = HeaderValue::from_str(allow) {
        response.headers_mut().insert(ALLOW, allow);
    }
    response
}
