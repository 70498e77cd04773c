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
  };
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
  initContainers?: { name: string }[];
  schedulingGates?: { name: string }[];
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
  involvedObject: { kind?: string; name?: string; uid?: string };
  type?: string;
  reason?: string;
  message?: string;
  count?: number;
  lastTimestamp?: string;
  eventTime?: string;
  series?: { lastObservedTime?: string };
}

/** The combined fields of Deployments, StatefulSets, DaemonSets, Jobs and CronJobs. */
export interface Workload extends KubeObject {
  spec: {
    replicas?: number;
    schedule?: string;
    suspend?: boolean;
    template?: { spec: PodSpec };
    jobTemplate?: { spec: { template: { spec: PodSpec } } };
  };
  status?: { readyReplicas?: number; numberReady?: number; desiredNumberScheduled?: number; conditions?: Condition[] };
}

export interface Service extends KubeObject {
  spec: { type?: string; clusterIP?: string; externalName?: string; ports?: { port: number; protocol?: string }[] };
}

export interface Ingress extends KubeObject {
  spec: { rules?: { host?: string }[]; tls?: { hosts?: string[] }[] };
  status?: { loadBalancer?: { ingress?: { hostname?: string }[] } };
}

export interface VolumeClaim extends KubeObject {
  spec: { resources?: { requests?: { storage?: string } } };
  status?: { phase?: string };
}
