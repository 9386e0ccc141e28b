package logreader

import "time"

// The types of this file are the table that every value is compared with: a Go field is a field of Consul's
// map, under the same name and with the same kind of value. A pointer, a list, a map and []byte may be nil, and
// nothing else. A tag `log` restricts a field further:
//
//	some   it is not empty
//	fork   only the build that wrote the captures has it
//	ours   only this program has it, and Consul skips it
//	new    releases since 1.22 have it, and earlier ones skip it
//	old    releases before 1.11 have it, later ones do not
//
// A tag `one` lists the values that a string may have.

// commands are the entries of the log by their first byte. Numbers from 128 up are types that a server may skip.
var commands = map[byte]format{
	0:   {"Register", msgpack[register]},
	1:   {"Deregister", msgpack[deregister]},
	2:   {"KVS", msgpack[kvsRequest]},
	3:   {"Session", msgpack[sessionRequest]},
	5:   {"Tombstone", msgpack[tombstoneRequest]},
	134: {"CoordinateBatchUpdate", msgpack[[]coordinate]},
	7:   {"PreparedQuery", msgpack[queryRequest]},
	8:   {"Txn", msgpack[txnRequest]},
	9:   {"Autopilot", msgpack[autopilotRequest]},
	11:  {"ACLBootstrap", msgpack[bootstrapRequest]},
	12:  {"Intention", msgpack[intentionRequest]},
	13:  {"ConnectCA", msgpack[caRequest]},
	17:  {"ACLToken", msgpack[tokensRequest]},
	18: {"ACLTokenDelete", msgpack[struct {
		TokenIDs []string `log:"some"`
	}]},
	19: {"ACLPolicy", msgpack[struct {
		Policies []policy `log:"some"`
	}]},
	20: {"ACLPolicyDelete", msgpack[struct {
		PolicyIDs []string `log:"some"`
	}]},
	149: {"ConnectCALeaf", msgpack[leafRequest]},
	22:  {"ConfigEntry", configEntryCommand},
	23: {"ACLRole", msgpack[struct {
		Roles             []role `log:"some"`
		AllowMissingLinks bool
	}]},
	24: {"ACLRoleDelete", msgpack[struct {
		RoleIDs []string `log:"some"`
	}]},
	25: {"ACLBindingRule", msgpack[struct {
		BindingRules []bindingRule `log:"some"`
	}]},
	26: {"ACLBindingRuleDelete", msgpack[struct {
		BindingRuleIDs []string `log:"some"`
	}]},
	27: {"ACLAuthMethod", msgpack[struct {
		AuthMethods []authMethod `log:"some"`
	}]},
	28: {"ACLAuthMethodDelete", msgpack[struct {
		AuthMethodNames []string `log:"some"`
	}]},
	30:  {"FederationState", msgpack[federationRequest]},
	31:  {"SystemMetadata", msgpack[metadataRequest]},
	35:  {"Peering", protobuf(3)},
	36:  {"PeeringDelete", protobuf(2)},
	37:  {"PeeringTerminate", protobuf(1)},
	38:  {"PeeringTrustBundle", protobuf(1)},
	39:  {"PeeringTrustBundleDelete", protobuf(2)},
	40:  {"PeeringSecret", protobuf(5)},
	169: {"RaftLogVerifierCheckpoint", msgpack[*struct{}]},
	42:  {"Resource", protobuf(3)},
	43:  {"UpdateManualVirtualIPs", msgpack[virtualIP]},
}

// records are the records of a snapshot by their first byte.
var records = map[byte]format{
	0:  {"Register", msgpack[register]},
	2:  {"KVS", msgpack[dirEntry]},
	3:  {"Session", msgpack[session]},
	5:  {"Tombstone", msgpack[dirEntry]},
	6:  {"CoordinateBatchUpdate", msgpack[[1]coordinate]},
	7:  {"PreparedQuery", msgpack[query]},
	9:  {"Autopilot", msgpack[autopilot]},
	12: {"Intention", msgpack[map[string]free]},
	13: {"ConnectCA", msgpack[caRoot]},
	14: {"ConnectCAProviderState", msgpack[caProviderState]},
	15: {"ConnectCAConfig", msgpack[caConfig]},
	16: {"Index", msgpack[indexRecord]},
	17: {"ACLToken", msgpack[token]},
	19: {"ACLPolicy", msgpack[policy]},
	22: {"ConfigEntry", configEntryRecord},
	23: {"ACLRole", msgpack[role]},
	25: {"ACLBindingRule", msgpack[bindingRule]},
	27: {"ACLAuthMethod", msgpack[authMethod]},
	29: {"ChunkingState", msgpack[chunkingState]},
	30: {"FederationState", msgpack[federationRequest]},
	31: {"SystemMetadata", msgpack[metadata]},
	32: {"ServiceVirtualIP", msgpack[virtualIP]},
	33: {"FreeVirtualIP", msgpack[freeVirtualIP]},
	35: {"Peering", protobufRecord},
	38: {"PeeringTrustBundle", protobufRecord},
	40: {"PeeringSecret", protobufRecord},
	42: {"Resource", protobufRecord},
}

// indexes are in every object that the state store keeps.
type indexes struct{ CreateIndex, ModifyIndex uint64 }

// request is in the commands that come from an RPC.
type request struct{ Datacenter, Token string }

// free is a value whose form is not known, or not checked.
type free any

// settings are chosen by users. A server panics on a null in some of them.
type settings map[string]any

// Catalog

type register struct {
	request
	indexes
	Node            string `log:"some"`
	ID, Address     string
	TaggedAddresses map[string]string
	NodeMeta        map[string]string
	Service         *service
	Check           *check
	Checks          []check
	Locality        *locality
	SkipNodeUpdate  bool
	ExactChecks     bool `log:"ours"`
	PeerName        string
}

type deregister struct {
	request
	Node                         string `log:"some"`
	ServiceID, CheckID, PeerName string
}

type locality struct{ Region, Zone string }

// node is a node in a transaction, which may read one by its ID alone.
type node struct {
	indexes
	ID                                       string
	Node                                     string
	Address, Datacenter, Partition, PeerName string
	TaggedAddresses, Meta                    map[string]string
	Locality                                 *locality
}

type service struct {
	indexes
	Kind, ID, Service, Address, SocketPath, PeerName string
	Tags                                             []string
	TaggedAddresses                                  map[string]struct {
		Address string
		Port    int
	}
	Meta                                          map[string]string
	Port                                          int
	Weights                                       *struct{ Passing, Warning int }
	EnableTagOverride, LocallyRegisteredAsSidecar bool
	Locality                                      *locality
	Proxy                                         proxy
	Connect                                       struct {
		Native                   bool
		SidecarService, PeerMeta map[string]free
	}
	Ports []port          `log:"new"`
	AI    map[string]free `log:"new"`
}

type port struct {
	Name    string
	Port    int
	Default bool
}

type proxy struct {
	DestinationServiceName, DestinationServiceID, LocalServiceAddress, LocalServiceSocketPath, Mode, MutualTLSMode string

	LocalServicePort  int
	Config            settings
	Upstreams         []upstream
	MeshGateway       meshGateway
	Expose            expose
	TransparentProxy  transparentProxy
	EnvoyExtensions   []free
	AccessLogs        accessLogs
	LocalServicePorts []port `log:"new"`
}

type upstream struct {
	DestinationType, DestinationNamespace, DestinationPartition, DestinationPeer, DestinationName string

	Datacenter, LocalBindAddress, LocalBindSocketPath, LocalBindSocketMode string

	LocalBindPort       int
	Config              settings
	MeshGateway         meshGateway
	IngressHosts        []string
	CentrallyConfigured bool
	DestinationPort     string `log:"new"`
}

type meshGateway struct{ Mode string }

type expose struct {
	Checks bool
	Paths  []free
}

type transparentProxy struct {
	OutboundListenerPort int
	DialedDirectly       bool
}

type accessLogs struct {
	Enabled, DisableListenerLogs       bool
	Type, Path, JSONFormat, TextFormat string
}

type check struct {
	indexes
	Node, CheckID, Name, Status, Notes, Output, ServiceID, ServiceName, Type, Interval, Timeout, PeerName string

	Since       string `log:"ours"`
	ServiceTags []string
	ExposedPort int
	Definition  struct {
		HTTP, TLSServerName, Method, Body, TCP, UDP, H2PING, OSService, GRPC string
		DockerContainerID, Shell, AliasNode, AliasService, SessionName       string

		TLSSkipVerify, DisableRedirects, TCPUseTLS, H2PingUseTLS, GRPCUseTLS bool

		Header                                                 map[string][]string
		ScriptArgs                                             []string
		OutputMaxSize                                          int
		Interval, Timeout, DeregisterCriticalServiceAfter, TTL time.Duration
	}
}

type coordinate struct {
	Node               string `log:"some"`
	Segment, Partition string
	Coord              *struct {
		Vec                       [8]float64
		Error, Adjustment, Height float64
	} `log:"some"`
}

// Keys, sessions, transactions and queries

type dirEntry struct {
	indexes
	Key, Session     string
	Value            []byte
	Flags, LockIndex uint64
}

type kvsRequest struct {
	request
	Op     string `one:"set delete delete-cas delete-tree cas lock unlock"`
	DirEnt dirEntry
}

type session struct {
	indexes
	ID                 string `log:"some"`
	Name, Node         string
	LockDelay          time.Duration
	Behavior           string
	TTL                string
	NodeChecks, Checks []string
	ServiceChecks      []struct{ ID, Namespace string }
}

type sessionRequest struct {
	request
	Op      string `one:"create destroy"`
	Session session
}

type tombstoneRequest struct {
	request
	Op        string `one:"reap"`
	ReapIndex uint64
}

type query struct {
	TokenAccessor string `log:"ours"`
	indexes
	ID                   string `log:"some"`
	Name, Session, Token string
	Template             struct {
		Type, Regexp    string
		RemoveEmptyTags bool
	}
	Service struct {
		Service, SamenessGroup, Near, Peer string
		OnlyPassing, Connect               bool
		IncludeAll                         bool `log:"fork"`
		IgnoreCheckIDs, Tags               []string
		NodeMeta, ServiceMeta              map[string]string
		Failover                           struct {
			NearestN            int
			SkipLocalDatacenter bool `log:"fork"`
			Datacenters         []string
			Targets             []struct{ PeerName, Datacenter string }
		}
	}
	DNS struct{ TTL string }
}

type queryRequest struct {
	request
	Op    string `one:"create update delete"`
	Query *query `log:"some"`
}

type txnRequest struct {
	request
	Ops []struct {
		KV *struct {
			Verb   string `one:"set delete delete-cas delete-tree cas lock unlock get get-tree get-or-empty check-session check-index check-not-exists"`
			DirEnt dirEntry
		}
		Node *struct {
			Verb string `one:"get set cas delete delete-cas"`
			Node node
		}
		Service *struct {
			Verb    string `one:"get set cas delete delete-cas"`
			Node    string
			Service service
		}
		Check *struct {
			Verb  string `one:"get set cas delete delete-cas"`
			Check check
			Exact bool `log:"ours"`
		}
		Session *struct {
			Verb    string `one:"delete"`
			Session session
		}
		Intention map[string]free
	} `log:"some"`
}

// The cluster

type autopilot struct {
	indexes
	CleanupDeadServers, DisableUpgradeMigration   bool
	LastContactThreshold, ServerStabilizationTime time.Duration
	MaxTrailingLogs, MinQuorum                    uint64
	RedundancyZoneTag, UpgradeVersionTag          string
}

type autopilotRequest struct {
	request
	CAS    bool
	Config autopilot
}

type metadata struct {
	indexes
	Key, Value string
}

type metadataRequest struct {
	request
	Op    string `one:"upsert delete"`
	Entry metadata
}

type federationRequest struct {
	request
	Op    string `one:"upsert delete"`
	State *struct {
		indexes
		Datacenter         string `log:"some"`
		MeshGateways       []free
		UpdatedAt          time.Time
		PrimaryModifyIndex uint64
	} `log:"some"`
}

type indexRecord struct {
	Key   string `log:"some"`
	Value uint64
}

type chunkingState struct {
	ChunkMap map[uint64][]*struct {
		OpNum, Term            uint64
		SequenceNum, NumChunks uint32
		Data                   []byte
	}
}

// ACLs

type link struct{ ID, Name string }

type identities struct {
	ServiceIdentities []struct {
		ServiceName string
		Datacenters []string
	}
	NodeIdentities    []struct{ NodeName, Datacenter string }
	TemplatedPolicies []struct {
		TemplateID, TemplateName string
		TemplateVariables        *struct{ Name string }
		Datacenters              []string
	}
}

type token struct {
	indexes
	identities
	AccessorID, SecretID    string `log:"some"`
	Description, AuthMethod string
	Policies, Roles         []link
	Local                   bool
	ExpirationTime          *time.Time
	ExpirationTTL           time.Duration
	CreateTime              time.Time
	Hash                    []byte `log:"some"`
	Type, Rules             string `log:"old"`
	Name                    string `log:"new"`
}

type tokensRequest struct {
	Tokens                                                        []token `log:"some"`
	CAS, AllowMissingLinks, ProhibitUnprivileged, FromReplication bool
}

type bootstrapRequest struct {
	Token      token
	ResetIndex uint64
}

type policy struct {
	indexes
	ID, Name           string `log:"some"`
	Description, Rules string
	Datacenters        []string
	Hash               []byte `log:"some"`
	Syntax             int    `log:"old"`
}

type role struct {
	indexes
	identities
	ID, Name    string `log:"some"`
	Description string
	Policies    []link
	Hash        []byte `log:"some"`
}

type bindingRule struct {
	indexes
	ID, AuthMethod                            string `log:"some"`
	Description, Selector, BindType, BindName string
	BindVars                                  *struct{ Name string }
}

type authMethod struct {
	indexes
	Name, Type                              string `log:"some"`
	DisplayName, Description, TokenLocality string
	MaxTokenTTL                             time.Duration
	Config                                  settings
	TokenNameFormat                         string `log:"new"`
}

// The service mesh

type intentionRequest struct {
	request
	Op        string
	Intention map[string]free
	Mutation  *struct {
		ID                  string
		Source, Destination struct{ Name string }
		Value               map[string]free
	}
}

type caConfig struct {
	indexes
	ClusterID, Provider      string
	Config                   settings
	State                    map[string]string
	ForceWithoutCrossSigning bool
}

type caRoot struct {
	indexes
	ID, Name, SigningKeyID, ExternalTrustDomain, RootCert, SigningCert, SigningKey, PrivateKeyType string

	SerialNumber                      uint64
	NotBefore, NotAfter, RotatedOutAt time.Time
	IntermediateCerts                 []string
	Active                            bool
	PrivateKeyBits                    int
}

type caProviderState struct {
	indexes
	ID, PrivateKey, RootCert, IntermediateCert string
}

type caRequest struct {
	request
	Op            string `one:"set-config set-roots set-provider-state delete-provider-state set-roots-config increment-provider-serial"`
	Index         uint64
	Config        *caConfig
	Roots         []caRoot
	ProviderState *caProviderState
}

type leafRequest struct {
	request
	Op string `one:"increment-index"`
}

type virtualIP struct {
	indexes
	Service struct {
		Peer        string
		ServiceName struct{ Name string }
	}
	IP        []byte
	ManualIPs []string
}

type freeVirtualIP struct {
	IP        []byte
	IsCounter bool
}

// configRequest holds a configuration entry. Of the many kinds, only what they share is checked.
type configRequest struct {
	request
	Op    string
	Entry map[string]free
}

// proxyDefaults is the kind of configuration entry whose Entry is a string that holds the map.
type proxyDefaults struct {
	request
	Op    string
	Entry []byte
}

type proxyDefaultsEntry struct {
	indexes
	Kind, Name, Protocol, Mode, MutualTLSMode string

	Hash                                 uint64
	Meta                                 map[string]string
	Config                               settings
	MeshGateway                          meshGateway
	Expose                               expose
	TransparentProxy                     transparentProxy
	AccessLogs                           accessLogs
	EnvoyExtensions                      []free
	FailoverPolicy, PrioritizeByLocality map[string]free
}

// What raft itself writes

type configuration struct {
	Servers []struct {
		Suffrage    int
		ID, Address string
	} `log:"some"`
}

// boltLog is an entry in raft.db.
type boltLog struct {
	Index, Term      uint64
	Type             uint8
	Data, Extensions []byte
	AppendedAt       time.Time
}
