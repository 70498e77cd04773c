//! Controllers that the embedding program supplies.

use crate::object::split_api_version;
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiKind, ApiResource, BoxError, Client, ControllerOptions, Informers, ObjectKey, Reconciler, ScopeOf, Store,
};
use runtime::TaskSet;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

type Inner = controller_runtime::Controller;
type AddWatch = Box<dyn FnOnce(Inner, &Informers) -> Inner + Send>;
type NewReconciler = Box<dyn FnOnce(&Client, &Informers) -> Arc<dyn Reconciler> + Send>;

/// A controller for the kind `K`, which is an [`Object`](crate::Object) or a built-in kind. Pass it to
/// [`Builder::controller`](crate::Builder::controller).
#[must_use]
pub struct Controller<K> {
    pub(crate) untyped: UntypedController,
    kind: PhantomData<fn() -> K>,
}

impl<K: ApiResource> Controller<K> {
    /// Creates a controller that calls `reconcile` for each object at startup and after each change.
    ///
    /// The function receives the object from a cache that may lag, so a write can fail with a conflict. An error or a
    /// panic is logged, and the call is retried with backoff. Calls for one object never overlap, and are cancelled after
    /// two minutes. There is no call for an object that no longer exists: use a finalizer or owner references to clean up.
    pub fn new<F>(reconcile: impl Fn(K, Client) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Action, BoxError>> + Send + 'static,
    {
        let untyped = UntypedController {
            name: K::KIND,
            kinds: vec![ApiKind::of::<K>()],
            watches: vec![Box::new(|inner, informers| inner.primary(&informers.of::<K>()))],
            new_reconciler: Box::new(|client, informers| {
                let cache = informers.of::<K>().store().clone();
                Arc::new(FunctionReconciler { cache, client: client.clone(), reconcile })
            }),
        };
        Self { untyped, kind: PhantomData }
    }

    /// Also reconciles an object when an `O` that lists it in `ownerReferences` is created, changed or deleted.
    pub fn owns<O: ApiResource>(self) -> Self {
        self.watches(|owned: &O| {
            let metadata = owned.metadata();
            let namespace = metadata.namespace.clone().unwrap_or_default();
            let owners = metadata.owner_references.iter().flatten();
            owners
                .filter(|owner| owner.kind == K::KIND && split_api_version(&owner.api_version).0 == K::GROUP)
                .map(|owner| (namespace.clone(), owner.name.clone()))
                .collect()
        })
    }

    /// Also reconciles the objects that `map` returns, as `(namespace, name)`, when an `O` is created, changed or
    /// deleted. `map` is called for the old and the new state, and must not block. The namespace is ignored if `K` is
    /// cluster-scoped.
    pub fn watches<O: ApiResource>(
        mut self,
        map: impl Fn(&O) -> Vec<(String, String)> + Send + Sync + 'static,
    ) -> Self {
        self.untyped.kinds.push(ApiKind::of::<O>());
        self.untyped.watches.push(Box::new(|inner, informers| {
            inner.watch(&informers.of::<O>(), move |change| {
                let to_key = |(namespace, name): (String, String)| {
                    let namespace = if <K::Scope as ScopeOf>::NAMESPACED { namespace } else { String::new() };
                    ObjectKey::new(change.key.cluster.clone(), namespace, name)
                };
                change.before.iter().chain(&change.after).flat_map(|object| map(object)).map(to_key).collect()
            })
        }));
        self
    }
}

impl<K> fmt::Debug for Controller<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controller").field("kinds", &self.untyped.kinds).finish_non_exhaustive()
    }
}

/// A [`Controller`] without its type parameter.
pub(crate) struct UntypedController {
    name: &'static str,
    /// All kinds that it watches.
    pub(crate) kinds: Vec<ApiKind>,
    watches: Vec<AddWatch>,
    new_reconciler: NewReconciler,
}

impl UntypedController {
    /// Starts the workers, which wait until the caller has started `informers`.
    pub(crate) fn spawn(self, client: &Client, informers: &Informers, tasks: &mut TaskSet) {
        let inner = Inner::new(self.name, ControllerOptions::default());
        let inner = self.watches.into_iter().fold(inner, |inner, add_watch| add_watch(inner, informers));
        inner.spawn(tasks, (self.new_reconciler)(client, informers));
    }
}

struct FunctionReconciler<K, R> {
    cache: Store<K>,
    client: Client,
    reconcile: R,
}

#[async_trait]
impl<K, R, F> Reconciler for FunctionReconciler<K, R>
where
    K: ApiResource,
    R: Fn(K, Client) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Action, BoxError>> + Send + 'static,
{
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(object) = self.cache.get(key) else { return Ok(Action::Done) };
        (self.reconcile)(Arc::unwrap_or_clone(object), self.client.clone()).await
    }
}
