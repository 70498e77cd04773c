// The fields of Kubernetes objects that the console reads.

export interface KubeObject {
  metadata: {
    name: string;
    namespace?: string;
    uid: string;
    resourceVersion: string;
    creationTimestamp: string;
    deletionTimestamp?: string;
    annotations?: Partial<Record<string, string>>;
    labels?: Partial<Record<string, string>>;
    ownerReferences?: { apiVersion: string; kind: string; name: string; uid: string }[];
  };
}

export interface LabelSelector {
  matchLabels?: Record<string, string>;
  matchExpressions?: { key: string; operator: string; values?: string[] }[];
}

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
}

export interface PodSpec {
  nodeName?: string;
  containers: { name: string; image?: string }[];
  initContainers?: { name: string; image?: string }[];
  schedulingGates?: { name: string }[];
}

export interface PodTemplate {
  metadata?: { labels?: Record<string, string> };
  spec: PodSpec;
}

export interface ContainerStatus {
  name: string;
  ready: boolean;
  restartCount: number;
  state?: {
    waiting?: { reason?: string; message?: string };
    running?: object;
    terminated?: { reason?: string; exitCode: number };
  };
  lastState?: { terminated?: { exitCode: number } };
}

export interface Pod extends KubeObject {
  spec: PodSpec;
  status?: {
    phase?: string;
    reason?: string;
    message?: string;
    conditions?: Condition[];
    containerStatuses?: ContainerStatus[];
    initContainerStatuses?: ContainerStatus[];
  };
}

export interface KubeNode extends KubeObject {
  spec?: { unschedulable?: boolean };
  status?: { conditions?: Condition[]; capacity?: Record<string, string> };
}

export interface KubeEvent extends KubeObject {
  involvedObject: { apiVersion?: string; kind?: string; namespace?: string; name?: string; uid?: string };
  type?: string;
  reason?: string;
  message?: string;
  count?: number;
  lastTimestamp?: string;
  eventTime?: string;
  series?: { lastObservedTime?: string };
}

/** The combined fields of Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs and CronJobs. */
export interface Workload extends KubeObject {
  spec: {
    replicas?: number;
    schedule?: string;
    suspend?: boolean;
    paused?: boolean;
    selector?: LabelSelector;
    template?: PodTemplate;
    jobTemplate?: { spec: { template: { spec: PodSpec } } };
  };
  status?: {
    replicas?: number;
    updatedReplicas?: number;
    readyReplicas?: number;
    numberReady?: number;
    desiredNumberScheduled?: number;
    conditions?: Condition[];
  };
}

export interface ControllerRevision extends KubeObject {
  revision: number;
  /** A strategic merge patch of the workload. */
  data?: { spec?: { template?: PodTemplate } };
}

/** A ConfigMap or a Secret. */
export interface DataObject extends KubeObject {
  data?: Record<string, string>;
  binaryData?: Record<string, string>;
}

export interface Service extends KubeObject {
  spec: {
    type?: string;
    clusterIP?: string;
    externalName?: string;
    selector?: Record<string, string>;
    ports?: { port: number; protocol?: string }[];
  };
}

export interface Ingress extends KubeObject {
  spec: { rules?: { host?: string }[]; tls?: { hosts?: string[] }[] };
  status?: { loadBalancer?: { ingress?: { hostname?: string }[] } };
}

export interface VolumeClaim extends KubeObject {
  spec: { resources?: { requests?: { storage?: string } } };
  status?: { phase?: string };
}

/** A Gateway of Kubernetes' Gateway API. */
export interface Gateway extends KubeObject {
  spec?: { listeners?: { name: string; protocol: string; port: number; hostname?: string }[] };
}

export interface HttpRoute extends KubeObject {
  spec?: { hostnames?: string[] };
  status?: {
    parents?: {
      controllerName: string;
      parentRef: { namespace?: string; name: string; sectionName?: string; port?: number };
      conditions?: Condition[];
    }[];
  };
}
