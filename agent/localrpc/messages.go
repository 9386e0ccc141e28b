package localrpc

import (
	"net"
	"time"

	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// This file has the names of the commands, and the headers and bodies of their messages. The names of the struct fields are
// the keys of msgpack maps, so they are part of the protocol. The protocol has two dialects: that of Serf, and that of Consul
// before 0.8.

const protocolVersion = 1

// The commands. The first group is Serf's, the second is from Consul before 0.8, and the
// third is for Lictor's CLI.
const (
	cmdHandshake       = "handshake"
	cmdAuth            = "auth"
	cmdEvent           = "event"
	cmdForceLeave      = "force-leave"
	cmdJoin            = "join"
	cmdMembers         = "members"
	cmdMembersFiltered = "members-filtered"
	cmdStream          = "stream"
	cmdStop            = "stop"
	cmdMonitor         = "monitor"
	cmdLeave           = "leave"
	cmdInstallKey      = "install-key"
	cmdUseKey          = "use-key"
	cmdRemoveKey       = "remove-key"
	cmdListKeys        = "list-keys"
	cmdTags            = "tags"
	cmdQuery           = "query"
	cmdRespond         = "respond"
	cmdStats           = "stats"
	cmdGetCoordinate   = "get-coordinate"

	cmdMembersLAN = "members-lan"
	cmdMembersWAN = "members-wan"
	cmdReload     = "reload"

	cmdKeyring    = "lictor-keyring"
	cmdReloadRun  = "lictor-reload" // reload with a request and a report
	cmdEventFire  = "lictor-event"
	cmdEncryption = "lictor-encryption"
	cmdVerify     = "lictor-encryption-verify"
	cmdAgent      = "lictor-agent"
)

// Error texts that existing clients compare.
const (
	errHandshakeRequired  = "Handshake required"
	errHandshakeDone      = "Handshake already performed"
	errVersion            = "Unsupported IPC version"
	errVersionConsul      = "Unsupported RPC version" // in Consul's dialect
	errUnsupportedCommand = "Unsupported command"
	errAuthRequired       = "Authentication required"
	errAuthToken          = "Invalid authentication token"
	errMonitorExists      = "Monitor already exists"
	errStreamExists       = "Stream with given sequence exists"
	errEventFilter        = "Invalid event filter"
	errNoQuery            = "No pending queries matching ID"
)

// requestHeader starts a request. Token is nil in Serf's dialect.
type requestHeader struct {
	Command string
	Seq     uint64
	Token   *string `codec:",omitempty"`
}

// token returns the caller's token. "" means the agent's default token.
func (h *requestHeader) token() string {
	if h.Token == nil {
		return ""
	}
	return *h.Token
}

type responseHeader struct {
	Seq   uint64
	Error string
}

type handshakeRequest struct{ Version int32 }

type authRequest struct{ AuthKey string }

type eventRequest struct {
	Name     string
	Payload  []byte
	Coalesce bool
}

type forceLeaveRequest struct {
	Node  string
	Prune bool
	WAN   bool
}

// joinRequest is used by both dialects: Replay is Serf's, WAN is Consul's. Replay has
// no effect, because user events from before the join are never replayed.
type joinRequest struct {
	Existing []string
	Replay   bool
	WAN      bool
}

type joinResponse struct{ Num int32 }

type membersFilteredRequest struct {
	Tags   map[string]string
	Status string
	Name   string
}

type membersResponse struct {
	Members  []Member
	Filtered bool `codec:",omitempty"` // ACLs hide further members
}

// Member is a member of a pool, as the protocol has it.
type Member struct {
	Name        string
	Addr        net.IP
	Port        uint16
	Tags        map[string]string
	Status      string
	ProtocolMin uint8
	ProtocolMax uint8
	ProtocolCur uint8
	DelegateMin uint8
	DelegateMax uint8
	DelegateCur uint8
}

func toMembers(all []serf.Member) []Member {
	members := make([]Member, len(all)) // not nil: clients expect a list
	for i, m := range all {
		members[i] = Member{
			Name: m.Name, Addr: m.Addr, Port: m.Port, Tags: m.Tags, Status: m.Status.String(),
			ProtocolMin: m.ProtocolMin, ProtocolMax: m.ProtocolMax, ProtocolCur: m.ProtocolCur,
			DelegateMin: m.DelegateMin, DelegateMax: m.DelegateMax, DelegateCur: m.DelegateCur,
		}
	}
	return members
}

// keyRequest is used by both dialects. RelayFactor is Consul's, and nil in Serf's.
type keyRequest struct {
	Key         string
	RelayFactor *uint8 `codec:",omitempty"`
}

// keyResponse answers a key command in Serf's dialect.
type keyResponse struct {
	Messages map[string]string
	Keys     map[string]int
	NumNodes int
	NumErr   int
	NumResp  int
}

// consulKeyResponse answers a key command in Consul's dialect.
type consulKeyResponse struct {
	Keys     []consulKey
	Messages []consulMessage
	Info     []consulInfo
}

type consulKey struct {
	Datacenter, Pool, Key string
	Count                 int
}

type consulMessage struct{ Datacenter, Pool, Node, Message string }

type consulInfo struct {
	Datacenter, Pool string
	NumNodes         int
	Error            string
}

// monitorRequest is Serf's. LogJSON is added for Lictor's CLI.
type monitorRequest struct {
	LogLevel string
	LogJSON  bool
}

type logRecord struct{ Log string }

type streamRequest struct{ Type string }

type stopRequest struct{ Stop uint64 }

type memberEventRecord struct {
	Event   string
	Members []Member
}

type userEventRecord struct {
	Event    string
	LTime    serf.LamportTime
	Name     string
	Payload  []byte
	Coalesce bool
}

// droppedRecord tells the reader of a stream that events were lost. Serf has no
// such record.
type droppedRecord struct {
	Event   string // "dropped"
	Dropped uint64
}

type queryEventRecord struct {
	Event   string
	ID      uint64
	LTime   serf.LamportTime
	Name    string
	Payload []byte
}

type tagsRequest struct {
	Tags       map[string]string
	DeleteTags []string
}

type queryRequest struct {
	FilterNodes []string
	FilterTags  map[string]string
	RequestAck  bool
	RelayFactor uint8
	Timeout     time.Duration
	Name        string
	Payload     []byte
}

type queryRecord struct {
	Type    string // ack, response, done
	From    string
	Payload []byte
}

type respondRequest struct {
	ID      uint64
	Payload []byte
}

type coordinateRequest struct{ Node string }

type coordinateResponse struct {
	Coord coordinate.Coordinate
	Ok    bool
}

type eventFireRequest struct {
	Datacenter string
	Event      wire.UserEvent
}

type eventFireResponse struct{ ID string }

// Agent identifies the agent that serves a local RPC. Programs use it to tell the agents of one machine apart.
type Agent struct {
	Name, ID    string   // node name and ID; "" for untrusted callers
	HTTP, HTTPS []string // where it serves its API: host:port or unix:///path
	PID         int      // of its process
}

type encryptionRequest struct {
	Datacenter string
	LocalOnly  bool // only the LAN pool of one datacenter
	Self       bool // only this agent
}

type verifyRequest struct {
	LANOnly    bool
	Datacenter string `codec:",omitempty"` // if set, a server of this datacenter runs the probes
}
