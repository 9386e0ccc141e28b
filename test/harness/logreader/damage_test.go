package logreader_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"lictor/test/harness/logreader"
)

// Small entries that Consul could have written.
const (
	deregister = "\x01\x86\xa7CheckID\xa1c\xaaDatacenter\xa3dc1\xa4Node\xa1n\xa8PeerName\xa0\xa9ServiceID\xa0\xa5Token\xa0"
	set        = "\x02\x84\xaaDatacenter\xa0\xa6DirEnt\x87\xabCreateIndex\x00\xa5Flags\x00\xa3Key\xa1k\xa9LockIndex\x00\xabModifyIndex\x00\xa7Session\xa0\xa5Value\xc0\xa2Op\xa3set\xa5Token\xa0"
	reap       = "\x05\x84\xaaDatacenter\xa0\xa2Op\xa4reap\xa9ReapIndex\x07\xa5Token\xa0"
	own        = "\x1f\x84\xaaDatacenter\xa0\xa5Entry\x84\xabCreateIndex\x00\xa3Key\xa8lictor/x\xabModifyIndex\x00\xa5Value\xa2{}\xa2Op\xa6upsert\xa5Token\xa0"
	federation = "\x1e\x84\xaaDatacenter\xa0\xa2Op\xa6upsert\xa5State\x86\xabCreateIndex\x00\xaaDatacenter\xa3dc1\xacMeshGateways\xc0\xabModifyIndex\x00\xb2PrimaryModifyIndex\x00\xa9UpdatedAt\xaf\x01\x00\x00\x00\x0e\xe2\xb5\xaaU\x13\x13%\xed\xff\xff\xa5Token\xa0"
	mesh       = "\x16\xda\x00\x5a\xa4mesh\x84\xaaDatacenter\xa0\xa5Entry\x85\xabCreateIndex\x00\xa4Hash\x01\xa4Meta\xc0\xabModifyIndex\x00\xa4Name\xa4mesh\xa2Op\xa6upsert\xa5Token\xa0"
	method     = "\x1b\x81\xabAuthMethods\x91\x89\xa6Config\x81\xa1a\x90\xabCreateIndex\x00\xabDescription\xa0\xabDisplayName\xa0\xabMaxTokenTTL\x00\xabModifyIndex\x00\xa4Name\xa1m\xadTokenLocality\xa0\xa4Type\xa3jwt"
)

func TestDamagedEntries(t *testing.T) {
	id := "\xc1W" + strings.Repeat("i", 32)
	for _, whole := range []string{deregister, set, set + id, strings.Replace(reap, "\x07", "\x00", 1) + id, reap, own, federation, mesh, method} {
		if err := (logreader.Reader{}).Entry([]byte(whole)); err != nil {
			t.Errorf("%q: %v", whole, err)
		}
	}
	for _, test := range []struct{ whole, old, new, want string }{
		{deregister, "\x01\x86", "\x0a\x86", "unknown type of entry 10"},
		{deregister, "\x01\x86", "\x81\x86", "unknown type of entry 129"},
		{deregister, "\xa5Token\xa0", "\xa5Token\xa0\xc0", "Deregister: 1 bytes after the end"},
		{deregister, "\xa5Token\xa0", "\xa5Token\xa3x", "Deregister: Token: ends too early"},
		{deregister, "Node\xa1n", "Node\x07", "Deregister: Node: an unsigned integer, where a string is expected"},
		{deregister, "Node\xa1n", "Node\xa0", "Deregister: Node: is empty"},
		{deregister, "PeerName\xa0", "PeerName\xc0", "Deregister: PeerName: nil, where a string is expected"},
		{deregister, "PeerName\xa0", "PeerName\xd9\x00", "Deregister: PeerName: byte 0xd9 begins a value"},
		{deregister, "\xa4Node", "\xa4node", "Deregister: node: unknown field"},
		{deregister, "\xa8PeerName", "\xa9Namespace", "Deregister: Namespace: unknown field"},
		{deregister, "\xa8PeerName", "\xa9Namespace", "Deregister: PeerName: is missing"},
		{deregister, "\x86\xa7CheckID\xa1c", "\x85", "Deregister: CheckID: is missing"},
		{deregister, "\xa7CheckID\xa1c\xaaDatacenter\xa3dc1", "\xaaDatacenter\xa3dc1\xa7CheckID\xa1c", "Deregister: CheckID: comes after Datacenter"},
		{set + id, "Wi", "W", "KVS: 33 bytes after the end"},
		{set + id, "Wi", "Xi", "KVS: 34 bytes after the end"},
		{set, "Op\xa3set", "Op\xa3put", `KVS: Op: "put" is none of`},
		{set, "Flags\x00", "Flags\xa10", "KVS: DirEnt.Flags: a string, where an unsigned integer is expected"},
		{set, "Flags\x00", "Flags\xff", "KVS: DirEnt.Flags: a negative integer, where an unsigned integer is expected"},
		{reap, "Index\x07", "Index\xcd\x00\x07", "Tombstone: ReapIndex: 7 is written in 2 bytes"},
		{own, "\xa2{}", "\xa2{x", "SystemMetadata: Entry.Value: no JSON under the key lictor/x"},
		{own, "lictor/x", "lictor-x", `SystemMetadata: Entry.Key: unknown key "lictor-x"`},
		{federation, "\xaf\x01\x00\x00", "\xad\x01", "FederationState: State.UpdatedAt: 13 bytes, where a time of 15 is expected"},
		{federation, "\xff\xff", "\x7f\xff", "FederationState: State.UpdatedAt: no time: 320021997 nanoseconds, and a zone of 32767 minutes"},
		{mesh, "\xa6upsert", "\xa6update", `ConfigEntry: mesh: Op: "update" is none of`},
		{mesh, "\xa4Hash", "\xa4hash", "ConfigEntry: mesh: Entry.Hash: is missing"},
		{method, "\xa1a\x90", "\xa1a\x91\xc0", "ACLAuthMethod: AuthMethods[0].Config[a][0]: nil among settings"},
	} {
		damaged := strings.Replace(test.whole, test.old, test.new, 1)
		if err := (logreader.Reader{}).Entry([]byte(damaged)); damaged == test.whole || err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%q in the place of %q: %v, want %s", test.new, test.old, err, test.want)
		}
	}
}

// A sparse reader accepts what is left out, but not what may not be zero.
func TestSparseEntry(t *testing.T) {
	sparse := logreader.Reader{Sparse: true}
	if err := sparse.Entry([]byte("\x01\x81\xa4Node\xa1n")); err != nil {
		t.Error(err)
	}
	if err := sparse.Entry([]byte("\x01\x81\xa7CheckID\xa1c")); err == nil || err.Error() != "Deregister: Node: is missing" {
		t.Error(err)
	}
}

func TestDamagedSnapshots(t *testing.T) {
	const (
		head  = "\x81\xa9LastIndex\x09"
		node  = "\x00\x83\xabCreateIndex\x01\xabModifyIndex\x01\xa4Node\xa1n"
		check = "\x00\x84\xa5Check\x84\xabCreateIndex\x02\xabModifyIndex\x03\xa9ServiceID\xa1s\xa6Status\xa7passing\xabCreateIndex\x01\xabModifyIndex\x01\xa4Node\xa1n"
		key   = "\x02\x83\xabCreateIndex\x02\xa3Key\xa1k\xabModifyIndex\x06"
		meta  = "\x1f\x84\xabCreateIndex\x01\xa3Key\xa8lictor/x\xabModifyIndex\x01\xa5Value\xa11"
		root  = "\x0d\x82\xabCreateIndex\x01\xabModifyIndex\x01"
		index = "\x10\x82\xa3Key\xa3kvs\xa5Value\x06"
		end   = "\x1d\x81\xa8ChunkMap\x80"
	)
	for _, test := range []struct{ state, want string }{
		{head + node + key + index + end, ""},
		{head + node + key + index, "end: the record ChunkingState is missing"},
		{head + meta + node + end, "record 2: Register: comes after system metadata: a restore would give out virtual IPs anew"},
		{head + root + end, "end: the index record connect-ca-roots is missing"},
		{head + "\x01\x80" + end, "record 1: unknown type 1"},
		{head + "\x22\x80" + end, "record 1: unknown type 34"},
		{head + "\xc5\x80" + end, "record 1: unknown type 197"},
		{head + check + end, "record 1: Register: Node: n has not come yet"},
		{head + node + check + end, "record 2: Register: Check.ServiceID: s has not come yet"},
		{head + node + node + end, "record 2: Register: Node: n is there twice"},
		{head + strings.Replace(key, "\x06", "\x0a", 1) + end, "record 1: KVS: k: CreateIndex 2, ModifyIndex 10, and the last index is 9"},
		{head + key + strings.Replace(index, "\x06", "\x05", 1) + end, "end: index record kvs: 5, and an object has changed at 6"},
		{head + strings.Replace(key, "\x02", "\x05", 1) + end, "record 1: Tombstone: k: has more than Key and ModifyIndex"},
	} {
		err := logreader.Reader{Sparse: true}.Snapshot(strings.NewReader(test.state))
		if got := text(err); got != test.want {
			t.Errorf("%q: %s, want %s", test.state, got, test.want)
		}
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// A log that an earlier build has begun in format 1 goes on in the format of Consul, after which only few entries are still in the old one.
func TestLogOfAnOlderRelease(t *testing.T) {
	const old = "\x02\x01\x80"
	for _, test := range []struct {
		entries []string
		before  bool
		want    string
	}{
		{[]string{old, deregister, old, deregister}, true, ""},
		{slices.Concat([]string{old}, slices.Repeat([]string{deregister}, 101), []string{old}), true, "entry 103: is in the format of an older release"},
		{[]string{deregister, old}, false, "entry 2: KVS: an unsigned integer, where a map is expected"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, "raft", "wal")
		if err := os.MkdirAll(path, 0o700); err != nil {
			t.Fatal(err)
		}
		log, err := wal.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		for i, data := range test.entries {
			if err := log.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: []byte(data)}); err != nil {
				t.Fatal(err)
			}
		}
		if err := log.Close(); err != nil {
			t.Fatal(err)
		}
		if err := (logreader.Reader{Before: test.before}).Dir(dir); err == nil != (test.want == "") || !strings.Contains(text(err), test.want) {
			t.Errorf("%d entries: %v, want %s", len(test.entries), err, test.want)
		}
	}
}
