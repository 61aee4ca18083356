//! Decodes the calls of the protocol, and encodes their results.

use std::sync::Arc;

use dunlin_commands::failure::Failure;
use serde_json::Value;
use tonic::{Request, Response, Status};

use super::schemas;
use super::wire::diagnostic::Severity;
use super::wire::path::Step;
use super::wire::{
    ApplyResponse, ChangeRequest, ConfigureRequest, Diagnostic, Diagnostics, Empty, Encoded, ImportRequest,
    ImportResponse, Path, PlanResponse, ReadRequest, Schemas, StateResponse, UpgradeRequest, ValueRequest,
    provider_server,
};
use crate::catalog::{self, Catalog, DATA_SOURCES, RESOURCES};
use crate::plan::Cause;
use crate::provider::{Instance, Provider};
use crate::schema::Block;
use crate::value;

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct Calls(pub(super) Arc<Provider>);

impl Calls {
    /// Runs work that is not `Send` as a task of its own.
    async fn run<T: Send + 'static>(&self, work: impl AsyncFnOnce(Arc<Provider>) -> T + 'static) -> Reply<T> {
        let task = tokio::task::spawn_local(work(Arc::clone(&self.0)));
        task.await.map(Response::new).map_err(|e| Status::internal(e.to_string()))
    }
}

#[tonic::async_trait]
impl provider_server::Provider for Calls {
    async fn get_provider_schema(&self, _: Request<Empty>) -> Reply<Schemas> {
        Ok(Response::new(schemas::all()))
    }

    /// The schema says all that can be checked before the settings are used.
    async fn validate_provider_config(&self, _: Request<Empty>) -> Reply<Empty> {
        Ok(Response::new(Empty {}))
    }

    /// The same holds for data sources.
    async fn validate_data_resource_config(&self, _: Request<Empty>) -> Reply<Empty> {
        Ok(Response::new(Empty {}))
    }

    async fn validate_resource_config(&self, request: Request<ValueRequest>) -> Reply<Diagnostics> {
        let ValueRequest { type_name, config } = request.into_inner();
        let result = instance(&RESOURCES, &type_name, config, &[])?.validate();
        Ok(Response::new(Diagnostics {
            diagnostics: errors("Invalid configuration", result.map_err(Failure::from)),
        }))
    }

    async fn configure_provider(&self, request: Request<ConfigureRequest>) -> Reply<Diagnostics> {
        let config = decode(&catalog::settings(), request.into_inner().config)?;
        self.run(async move |provider| Diagnostics {
            diagnostics: errors("Cannot connect to Dunlin", provider.configure(&config).await),
        })
        .await
    }

    /// Releases only add fields, which an older state has as nulls.
    async fn upgrade_resource_state(&self, request: Request<UpgradeRequest>) -> Reply<StateResponse> {
        let UpgradeRequest { type_name, state } = request.into_inner();
        let mut instance = instance(&RESOURCES, &type_name, None, &[])?;
        let stored = serde_json::from_slice(&state.unwrap_or_default().json);
        instance.state = stored.map_err(|e| Status::invalid_argument(e.to_string()))?;
        self.0.note_stored(&instance);
        Ok(Response::new(StateResponse { private: Vec::new(), ..respond(instance, Vec::new()) }))
    }

    async fn read_resource(&self, request: Request<ReadRequest>) -> Reply<StateResponse> {
        let ReadRequest { type_name, state, private } = request.into_inner();
        let mut instance = instance(&RESOURCES, &type_name, state, &private)?;
        self.run(async move |provider| {
            let result = provider.refresh(&mut instance).await;
            respond(instance, errors("Cannot read the object", result))
        })
        .await
    }

    async fn read_data_source(&self, request: Request<ValueRequest>) -> Reply<StateResponse> {
        let ValueRequest { type_name, config } = request.into_inner();
        let mut instance = instance(&DATA_SOURCES, &type_name, config, &[])?;
        self.run(async move |provider| {
            let result = provider.read_data(&mut instance).await;
            StateResponse {
                private: Vec::new(),
                ..respond(instance, errors("Cannot read the data source", result))
            }
        })
        .await
    }

    async fn plan_resource_change(&self, request: Request<ChangeRequest>) -> Reply<PlanResponse> {
        let ChangeRequest { type_name, prior, config, private, .. } = request.into_inner();
        let mut instance = instance(&RESOURCES, &type_name, prior, &private)?;
        let config = decode(&instance.resource.block, config)?;
        self.run(async move |provider| {
            let result = provider.plan(&mut instance, &config).await;
            let requires_replace = result.iter().flatten().map(path).collect();
            let StateResponse { state, private, diagnostics } =
                respond(instance, errors("Cannot plan the change", result));
            PlanResponse { planned: state, requires_replace, private, diagnostics }
        })
        .await
    }

    async fn apply_resource_change(&self, request: Request<ChangeRequest>) -> Reply<ApplyResponse> {
        let ChangeRequest { type_name, prior, planned, config, private } = request.into_inner();
        let mut instance = instance(&RESOURCES, &type_name, prior, &private)?;
        let config = decode(&instance.resource.block, config)?;
        let planned = decode(&instance.resource.block, planned)?;
        self.run(async move |provider| {
            let result = provider.apply(&mut instance, &planned, &config).await;
            let StateResponse { state, private, diagnostics } =
                respond(instance, errors("Cannot apply the change", result));
            ApplyResponse { state, private, diagnostics }
        })
        .await
    }

    async fn import_resource_state(&self, request: Request<ImportRequest>) -> Reply<ImportResponse> {
        let ImportRequest { type_name, id } = request.into_inner();
        let mut instance = instance(&RESOURCES, &type_name, None, &[])?;
        self.run(async move |provider| {
            let result = provider.import(&mut instance, &id).await;
            let StateResponse { state, private, diagnostics } =
                respond(instance, errors("Cannot import the object", result));
            ImportResponse { resources: vec![ReadRequest { type_name, state, private }], diagnostics }
        })
        .await
    }

    async fn stop_provider(&self, _: Request<Empty>) -> Reply<Empty> {
        self.0.interrupted.cancel();
        Ok(Response::new(Empty {}))
    }
}

fn decode(block: &Block, encoded: Option<Encoded>) -> Result<Value, Status> {
    let value = encoded.map_or(Ok(Value::Null), |encoded| value::decode(&encoded.msgpack));
    Ok(block.sparse(&value.map_err(|e| Status::invalid_argument(e.to_string()))?))
}

fn instance(
    catalog: &'static Catalog,
    type_name: &str,
    state: Option<Encoded>,
    private: &[u8],
) -> Result<Instance, Status> {
    let resource =
        catalog.get(type_name).ok_or_else(|| Status::not_found(format!("there is no type {type_name:?}")))?;
    let private = serde_json::from_slice(private).unwrap_or_default();
    Ok(Instance { resource, state: decode(&resource.block, state)?, private, warnings: Vec::new() })
}

fn respond(instance: Instance, mut diagnostics: Vec<Diagnostic>) -> StateResponse {
    let Instance { resource, state, private, warnings } = instance;
    diagnostics
        .extend(warnings.into_iter().map(|(summary, detail)| diagnostic(Severity::Warning, summary, detail)));
    StateResponse {
        state: Some(Encoded { msgpack: value::encode(&resource.block.dense(&state)) }),
        private: serde_json::to_vec(&private).expect("its keys are strings"),
        diagnostics,
    }
}

fn errors<T>(summary: &str, result: Result<T, Failure>) -> Vec<Diagnostic> {
    let Err(message) = result.map_err(|failure| failure.to_string()) else { return Vec::new() };
    // Messages begin with a field of a document or a flag. A resource has neither prefix.
    let detail = ["spec.", "metadata.", "--"]
        .iter()
        .find_map(|prefix| message.strip_prefix(prefix))
        .unwrap_or(&message);
    vec![diagnostic(Severity::Error, summary, detail.to_owned())]
}

fn diagnostic(severity: Severity, summary: &str, detail: String) -> Diagnostic {
    Diagnostic { severity: severity.into(), summary: summary.to_owned(), detail }
}

fn path(cause: &Cause) -> Path {
    let named = |name: &str| Step { attribute: Some(name.to_owned()), index: None };
    let steps = match *cause {
        Cause::Attribute(name) => vec![named(name)],
        Cause::DiskImage(index) => {
            vec![named("disk"), Step { attribute: None, index: index.try_into().ok() }, named("image")]
        }
    };
    Path { steps }
}
