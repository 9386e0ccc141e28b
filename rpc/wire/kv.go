package wire

import "time"

// DirEntry is an entry of the key-value store.
type DirEntry struct {
	LockIndex uint64
	Key       string
	Flags     uint64
	Value     []byte
	Session   string `json:",omitempty"`
	RaftIndex
}

// KVOp is an operation on the key-value store: the value of KVSRequest.Op, and of
// TxnKVOp.Verb in a transaction.
type KVOp string

// Operations on the key-value store. The second group exists only in transactions.
const (
	KVSet        KVOp = "set"
	KVDelete     KVOp = "delete"
	KVDeleteCAS  KVOp = "delete-cas"
	KVDeleteTree KVOp = "delete-tree"
	KVCAS        KVOp = "cas"
	KVLock       KVOp = "lock"
	KVUnlock     KVOp = "unlock"

	KVGet            KVOp = "get"
	KVGetOrEmpty     KVOp = "get-or-empty"
	KVGetTree        KVOp = "get-tree"
	KVCheckSession   KVOp = "check-session"
	KVCheckIndex     KVOp = "check-index"
	KVCheckNotExists KVOp = "check-not-exists"
)

// KVSRequest is the request of KVS.Apply. The reply is a bool. For cas, delete-cas, lock
// and unlock it says whether the operation was done. DirEnt.ModifyIndex is the index that
// cas and delete-cas compare.
type KVSRequest struct {
	Datacenter string
	Op         KVOp
	DirEnt     DirEntry
	WriteRequest
}

// KeyRequest is the request of KVS.Get, where Key is a key, and KVS.List, where it is a
// prefix.
type KeyRequest struct {
	Datacenter string
	Key        string
	QueryOptions
}

// KeyListRequest is the request of KVS.ListKeys. The misspelling of Seperator is part of
// the protocol.
type KeyListRequest struct {
	Datacenter string
	Prefix     string
	Seperator  string
	QueryOptions
}

// IndexedDirEntries is the reply of KVS.Get and KVS.List.
type IndexedDirEntries struct {
	Entries []*DirEntry
	QueryMeta
}

// IndexedKeyList is the reply of KVS.ListKeys.
type IndexedKeyList struct {
	Keys []string
	QueryMeta
}

// Session behaviors: what happens to locked keys when a session ends.
const (
	SessionRelease = "release"
	SessionDelete  = "delete"
)

// ServiceCheckID names a service check that a session depends on.
type ServiceCheckID struct {
	ID        string
	Namespace string
}

// Session holds locks while its node and its checks are healthy and its TTL is renewed.
// Checks is the older form of NodeChecks and ServiceChecks.
type Session struct {
	ID            string
	Name          string
	Node          string
	LockDelay     time.Duration
	Behavior      string
	TTL           string
	NodeChecks    []string
	ServiceChecks []ServiceCheckID
	Checks        []string `json:",omitempty" codec:",omitempty"`
	RaftIndex
}

// Session operations, SessionRequest.Op.
const (
	SessionCreate  = "create"
	SessionDestroy = "destroy"
)

// SessionRequest is the request of Session.Apply. The reply is the session's ID. To destroy
// a session, only Session.ID is needed.
type SessionRequest struct {
	Datacenter string
	Op         string
	Session    Session
	WriteRequest
}

// SessionSpecificRequest is the request of Session.Get, Session.List and Session.Renew.
// Session is the older name of SessionID. Both are sent.
type SessionSpecificRequest struct {
	Datacenter string
	SessionID  string
	Session    string
	QueryOptions
}

// IndexedSessions is the reply of the Session methods that read.
type IndexedSessions struct {
	Sessions []*Session
	// Locks has the keys that each of the Sessions has locked, by its ID: see NodeSpecificRequest.WithLocks. The index does not cover them.
	Locks map[string][]string `json:",omitempty" codec:",omitempty"`
	QueryMeta
}
