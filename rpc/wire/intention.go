package wire

import "time"

// Intention says whether one service of Consul's service mesh may call another one. Lictor stores and returns intentions, but
// does not enforce them.
type Intention struct {
	ID, Description                       string `json:",omitempty"`
	SourceNS, SourceName                  string
	DestinationNS, DestinationName        string
	SourcePartition, DestinationPartition string `json:",omitempty"`
	SourcePeer, SourceSamenessGroup       string `json:",omitempty"`
	SourceType                            string
	Action                                string            `json:",omitempty"`
	Permissions                           []Fields          `json:",omitempty"`
	JWT                                   Fields            `json:",omitempty"`
	DefaultAddr                           string            `json:",omitempty"`
	DefaultPort                           int               `json:",omitempty"`
	Meta                                  map[string]string `json:",omitempty" codec:"Meta"`
	Precedence                            int
	CreatedAt, UpdatedAt                  time.Time `json:",omitzero"`
	Hash                                  []byte    `json:",omitempty"`
	RaftIndex
}

// IntentionQuery is the request of Intention.List, Get (IntentionID or Exact), Match and Check.
type IntentionQuery struct {
	Datacenter  string
	IntentionID string
	Exact       *IntentionEnds
	Match       *IntentionMatch
	Check       *IntentionEnds
	// Legacy asks only for intentions that are not part of a config entry. A secondary datacenter of Consul copies these.
	Legacy bool
	QueryOptions
}

// DefaultNamespace is the only namespace.
const DefaultNamespace = "default"

// IntentionEnds names the service that calls and the one that is called.
type IntentionEnds struct {
	SourceNS, SourceName           string
	DestinationNS, DestinationName string
	SourcePeer                     string
	SourceSamenessGroup            string `codec:",omitempty"`
	SourceType                     string
}

// IntentionMatch asks for the intentions of services. Type is BySource or ByDestination.
type IntentionMatch struct {
	Type    string
	Entries []IntentionService
}

// Values of IntentionMatch.Type.
const (
	BySource      = "source"
	ByDestination = "destination"
)

// IntentionService names a service.
type IntentionService struct{ Partition, Namespace, Name string }

// IndexedIntentions is the reply of Intention.List and Intention.Get.
type IndexedIntentions struct {
	Intentions []*Intention
	DataOrigin string // of a list: "legacy", or "config" for config entries
	QueryMeta
}

// IntentionMatches is the reply of Intention.Match. It has one list for each service of the request. Each list is sorted by
// precedence, the highest first.
type IntentionMatches struct {
	Matches [][]*Intention
	QueryMeta
}

// IntentionVerdict is the reply of Intention.Check.
type IntentionVerdict struct{ Allowed bool }
