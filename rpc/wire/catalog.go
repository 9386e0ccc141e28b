package wire

import (
	"slices"
	"strings"
)

// States of a health check, and HealthAny, which matches all of them in queries.
const (
	HealthAny      = "any"
	HealthPassing  = "passing"
	HealthWarning  = "warning"
	HealthCritical = "critical"
	HealthMaint    = "maintenance"
)

// IDs of checks that the agent or the leader creates itself.
const (
	// SerfHealth is the node check in which the leader records whether the member is
	// alive.
	SerfHealth = "serfHealth"
	// VoterHealth is a check of the service "consul" on a voting server. The leader adds it while that server does not answer.
	VoterHealth = "_voter"
	// NodeMaint is the ID of the check of a node in maintenance mode. For a service, the ID is ServiceMaintPrefix followed by
	// the service's ID.
	NodeMaint          = "_node_maintenance"
	ServiceMaintPrefix = "_service_maintenance:"
)

// ConsulService is the name under which servers register themselves.
const ConsulService = "consul"

// SegmentMeta is a key that every agent puts into the metadata of its node. The leader does not write it.
const SegmentMeta = "consul-network-segment"

// RaftIndex holds the Raft indexes at which an entry was created and last changed. All
// entries of the state store embed it.
type RaftIndex struct {
	CreateIndex uint64
	ModifyIndex uint64
}

// Indexes returns i. It lets generic code reach the indexes of any entry.
func (i *RaftIndex) Indexes() *RaftIndex { return i }

// Locality says where a node or service runs. Lictor stores it, and does not use
// it.
type Locality struct {
	Region string
	Zone   string
}

// ServiceAddress is one tagged address of a service.
type ServiceAddress struct {
	Address string
	Port    int
}

// Weights are a service's weights for DNS SRV answers.
type Weights struct {
	Passing int
	Warning int
}

// Node is an entry of the catalog.
type Node struct {
	ID              string
	Node            string
	Address         string
	Datacenter      string
	Partition       string `json:",omitempty"`
	PeerName        string `json:",omitempty"`
	TaggedAddresses map[string]string
	Meta            map[string]string
	Locality        *Locality `json:",omitempty"`
	RaftIndex
}

// NodeService is one instance of a service, without its node.
type NodeService struct {
	Kind              string `json:",omitempty"`
	ID                string
	Service           string
	Tags              []string
	Address           string
	TaggedAddresses   map[string]ServiceAddress `json:",omitempty" codec:"TaggedAddresses"` // nil and empty are different
	Meta              map[string]string
	Port              int
	SocketPath        string `json:",omitempty"`
	Weights           *Weights
	EnableTagOverride bool
	Locality          *Locality `json:",omitempty"`
	PeerName          string    `json:",omitempty"`
	MeshSettings
	RaftIndex
}

// WeightsOrDefault returns the weights of the service, which are 1 if it has none.
func (s *NodeService) WeightsOrDefault() Weights {
	if s.Weights == nil {
		return Weights{Passing: 1, Warning: 1}
	}
	return *s.Weights
}

// ServiceNode is one instance of a service together with its node.
type ServiceNode struct {
	ID                       string
	Node                     string
	Address                  string
	Datacenter               string
	TaggedAddresses          map[string]string
	NodeMeta                 map[string]string
	ServiceKind              string
	ServiceID                string
	ServiceName              string
	ServiceTags              []string
	ServiceAddress           string
	ServiceTaggedAddresses   map[string]ServiceAddress `json:",omitempty"`
	ServiceWeights           Weights
	ServiceMeta              map[string]string
	ServicePort              int
	ServiceSocketPath        string
	ServiceEnableTagOverride bool
	ServiceLocality          *Locality        `json:",omitempty"`
	ServiceProxy             *ProxySettings   `json:",omitempty" codec:",omitempty"`
	ServiceConnect           *ConnectSettings `json:",omitempty" codec:",omitempty"`
	ServicePorts             []ServicePort    `json:",omitempty" codec:",omitempty"`
	PeerName                 string           `json:",omitempty"`
	RaftIndex
}

// HealthCheck is a health check as the catalog stores it.
type HealthCheck struct {
	Node        string
	CheckID     string
	Name        string
	Status      string
	Notes       string
	Output      string
	ServiceID   string
	ServiceName string
	ServiceTags []string
	Type        string
	Interval    string
	Timeout     string
	ExposedPort int
	PeerName    string `json:",omitempty"`
	// Since is when the check got its status, in UTC (time.RFC3339). It is empty for a check that passes,
	// and if no server of Lictor has seen the change. Only the state store sets it.
	Since      string                `json:",omitempty"`
	Definition HealthCheckDefinition `keys:"any"`
	RaftIndex
}

// CheckServiceNode is an instance of a service, its node, and the checks of
// both.
type CheckServiceNode struct {
	Node    *Node
	Service *NodeService
	Checks  []*HealthCheck
}

// NodeServices is a node with its services by ID.
type NodeServices struct {
	Node     *Node
	Services map[string]*NodeService
}

// NodeServiceList is a node with its services as a list.
type NodeServiceList struct {
	Node     *Node
	Services []*NodeService
}

// NodeInfo is a node with all its services and checks.
type NodeInfo struct {
	ID              string
	Node            string
	Partition       string `json:",omitempty"`
	PeerName        string `json:",omitempty"`
	Address         string
	TaggedAddresses map[string]string
	Meta            map[string]string
	Services        []*NodeService
	Checks          []*HealthCheck
}

// RegisterRequest is the request of Catalog.Register. Check and Checks are both applied.
type RegisterRequest struct {
	Datacenter      string
	ID              string
	Node            string
	Address         string
	TaggedAddresses map[string]string
	NodeMeta        map[string]string
	Service         *NodeService
	Check           *HealthCheck
	Checks          []*HealthCheck
	Locality        *Locality `json:",omitempty"`
	// SkipNodeUpdate leaves an existing node entry as it is.
	SkipNodeUpdate bool
	PeerName       string `json:",omitempty"`
	// ExactChecks makes the servers store and compare the checks exactly as they are sent, as Consul does. Log entries that earlier builds
	// have stored lack it, and must keep their meaning. Only the leader sets the field, if all servers know it.
	ExactChecks bool `json:"-" codec:",omitempty"`
	// AllFields asks for an error if the servers cannot store a field, because the cluster may roll back to a release of Consul that lacks
	// it. Otherwise they leave the field out, so that the services of an agent stay up to date.
	AllFields bool `json:"-" codec:",omitempty"`
	AsMember
	WriteRequest
	RaftIndex
}

// CheckResultRequest is the request of Catalog.SetCheckResult. It sets the status and the output of a check that the catalog has, or
// starts maintenance mode. Without AddAs it registers no other check. It changes no definition, whatever its token permits.
type CheckResultRequest struct {
	Datacenter string
	Node       string
	CheckID    string
	ServiceID  string
	Status     string
	Output     string
	Reason     string // only for a maintenance check
	// AddAs is a name. If it is set, and the service or the node lacks the check, the check is added with this name and no definition.
	AddAs string `codec:",omitempty"`
	AsMember
	WriteRequest
}

// Result returns the request that sets the result of c, without a datacenter and a token.
func (c *HealthCheck) Result() *CheckResultRequest {
	req := &CheckResultRequest{Node: c.Node, CheckID: c.CheckID, ServiceID: c.ServiceID, Status: c.Status, Output: c.Output}
	if IsMaintenance(c.CheckID) {
		req.Reason = c.Notes
	}
	return req
}

// DeregisterRequest is the request of Catalog.Deregister. It removes the service if
// ServiceID is set, else the check if CheckID is set, else the node.
type DeregisterRequest struct {
	Datacenter string
	Node       string
	ServiceID  string
	CheckID    string
	PeerName   string `json:",omitempty"`
	AsMember
	WriteRequest
}

// DatacentersRequest is the request of Catalog.ListDatacenters.
type DatacentersRequest struct {
	// OnlyReachable leaves out the datacenters in which no server responds. Consul and 1505795a ignore it.
	OnlyReachable bool `codec:",omitempty"`
	QueryOptions
}

// ServiceSpecificRequest asks about one service. If TagFilter is set, only instances that
// have all ServiceTags are returned.
type ServiceSpecificRequest struct {
	Datacenter         string
	PeerName           string            `codec:",omitempty"`
	SamenessGroup      string            `codec:",omitempty"`
	NodeMetaFilters    map[string]string `codec:",omitempty"`
	ServiceName        string            `codec:",omitempty"`
	ServiceKind        string            `codec:",omitempty"`
	ServiceTag         string            `codec:",omitempty"` // sent by old peers that do not know ServiceTags
	ServiceTags        []string          `codec:",omitempty"`
	ServiceAddress     string            `codec:",omitempty"`
	TagFilter          bool              `codec:",omitempty"` // apply ServiceTag or ServiceTags
	HealthFilterType   int               `codec:",omitempty"` // HealthFilterNone, HealthFilterNotCritical or HealthFilterPassing
	Source             QuerySource
	Connect            bool `codec:",omitempty"`
	Ingress            bool `codec:",omitempty"`
	MergeCentralConfig bool `codec:",omitempty"`
	// IndexOnly asks Health.ServiceNodes to leave out the instances. A server that does so replies with an Epoch.
	IndexOnly bool `json:",omitempty" codec:",omitempty"`
	QueryOptions
}

// Values of ServiceSpecificRequest.HealthFilterType. Client agents of Consul 1.19 and later do not filter
// by health themselves: they give out each instance that the server returns.
const (
	HealthFilterNone        = 0 // all instances
	HealthFilterNotCritical = 1 // instances without a critical check
	HealthFilterPassing     = 2 // instances whose checks all pass
)

// ChecksInStateRequest is the request of Health.ChecksInState.
type ChecksInStateRequest struct {
	Datacenter      string
	NodeMetaFilters map[string]string
	State           string
	Source          QuerySource
	PeerName        string
	QueryOptions
}

// ServiceDumpRequest is the request of Internal.ServiceDump.
type ServiceDumpRequest struct {
	Datacenter     string
	ServiceKind    string
	UseServiceKind bool
	NodesOnly      bool
	Source         QuerySource
	PeerName       string
	QueryOptions
}

// IndexedNodes is the reply of Catalog.ListNodes.
type IndexedNodes struct {
	Nodes []*Node
	QueryMeta
}

// IndexedServices is the reply of Catalog.ListServices: the tags of each service, by
// name.
type IndexedServices struct {
	Services map[string][]string
	QueryMeta
}

// ServiceName is an element of Catalog.ServiceList.
type ServiceName struct{ Name string }

// IndexedServiceList is the reply of Catalog.ServiceList.
type IndexedServiceList struct {
	Services []ServiceName
	QueryMeta
}

// IndexedServiceNodes is the reply of Catalog.ServiceNodes.
type IndexedServiceNodes struct {
	ServiceNodes []*ServiceNode
	QueryMeta
}

// IndexedNodeServices is the reply of Catalog.NodeServices. NodeServices is nil if the node is unknown.
type IndexedNodeServices struct {
	NodeServices *NodeServices
	// Below is set only if the node is unknown. It has some of the nodes whose names end in a dot and the requested name, such as
	// "a.rack1" for "rack1". Consul's servers do not send it.
	Below []string `json:",omitempty"`
	QueryMeta
}

// IndexedNodeServiceList is the reply of Catalog.NodeServiceList.
type IndexedNodeServiceList struct {
	NodeServices NodeServiceList
	QueryMeta
}

// IndexedHealthChecks is the reply of the Health methods that list checks.
type IndexedHealthChecks struct {
	HealthChecks []*HealthCheck
	QueryMeta
}

// IndexedCheckServiceNodes is the reply of Health.ServiceNodes and
// Internal.ServiceDump.
type IndexedCheckServiceNodes struct {
	Nodes         []CheckServiceNode
	ImportedNodes []CheckServiceNode `json:",omitempty"`
	// Epoch identifies the inputs of the reply other than the index: the state store of the server, and the rights of the
	// caller. Replies to equal requests have the same instances if they have the same Epoch and index. Epoch is 0 if the
	// server makes no such promise, like Consul's servers.
	Epoch uint64 `json:"-" codec:",omitempty"`
	QueryMeta
}

// AddressOwners is the reply of Catalog.AddressOwners, which looks up the ServiceAddress
// of its request.
type AddressOwners struct {
	Node     string   // the node with this address; "" if there is none
	Services []string // the services with this address, if no node has it
	QueryMeta
}

// IndexedNodeDump is the reply of Internal.NodeInfo and Internal.NodeDump.
type IndexedNodeDump struct {
	Dump         []*NodeInfo
	ImportedDump []*NodeInfo `json:",omitempty"`
	QueryMeta
}

// HealthSummary counts nodes, services or checks by the worst state of their checks.
type HealthSummary struct {
	Name     string `json:",omitempty"`
	Total    int
	Passing  int
	Warning  int
	Critical int
}

// CatalogOverview is the reply of Internal.CatalogOverview.
type CatalogOverview struct {
	Nodes    []HealthSummary
	Services []HealthSummary
	Checks   []HealthSummary
	QueryMeta
}

// HasTags reports whether tags contains all the required tags. It ignores case.
func HasTags(tags, required []string) bool {
	for _, t := range required {
		if !slices.ContainsFunc(tags, func(s string) bool { return strings.EqualFold(s, t) }) {
			return false
		}
	}
	return true
}

// HasMeta reports whether meta contains all the required pairs.
func HasMeta(meta, required map[string]string) bool {
	for k, v := range required {
		if got, ok := meta[k]; !ok || got != v {
			return false
		}
	}
	return true
}
