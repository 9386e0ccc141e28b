//go:build unix

package fsm

import (
	"bufio"
	"bytes"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// The benchmarks of this file measure what keycodec.go saves. Each floor does the same work with go-msgpack.

// MeasureCPU reports the processor time of the process for each operation.
func MeasureCPU(b *testing.B, op func()) {
	var before, after syscall.Rusage
	used := time.Duration(0)
	for b.Loop() {
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &before)
		op()
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &after)
		used += time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
	}
	b.ReportMetric(float64(used)/float64(b.N), "cpu-ns/op")
}

type encodeFunc = func([]byte, any) ([]byte, error)

// thousandKeys returns keys with values of 100 bytes.
func thousandKeys() []wire.DirEntry {
	entries := make([]wire.DirEntry, 1000)
	for i := range entries {
		entries[i] = wire.DirEntry{Key: fmt.Sprintf("app/config/%04d", i), Value: make([]byte, 100)}
	}
	return entries
}

// benchmarkLog encodes and decodes a log entry for each key.
func benchmarkLog(b *testing.B, encode encodeFunc, decode func([]byte, any) error) {
	entries := thousandKeys()
	MeasureCPU(b, func() {
		for _, e := range entries {
			encoded, err := encode(nil, &wire.KVSRequest{Datacenter: "dc1", Op: wire.KVSet, DirEnt: e})
			if err != nil {
				b.Fatal(err)
			}
			var req wire.KVSRequest
			if err := decode(encoded, &req); err != nil || req.DirEnt.Key != e.Key {
				b.Fatalf("decoded %q as %q: %v", e.Key, req.DirEnt.Key, err)
			}
		}
	})
}

func BenchmarkKVFastPathLog(b *testing.B) { benchmarkLog(b, encodeConsul, decodeConsul) }

func BenchmarkKVFastPathLogFloor(b *testing.B) {
	benchmarkLog(b, consulMsgpack.encode, func(encoded []byte, v any) error {
		_, err := consulMsgpack.decode(encoded, v)
		return err
	})
}

// benchmarkSnapshot writes and reads the value of a snapshot record for each key. readFast is readBufferedKVEntry, or reads nothing.
func benchmarkSnapshot(b *testing.B, encode encodeFunc, readFast func(*bufio.Reader, byte) (rawEntry, []byte)) {
	entries := thousandKeys()
	var snapshot []byte
	var err error
	MeasureCPU(b, func() {
		snapshot = snapshot[:0]
		for i := range entries {
			if snapshot, err = encode(snapshot, &entries[i]); err != nil {
				b.Fatal(err)
			}
		}
		reader := bufio.NewReaderSize(bytes.NewReader(snapshot), bufferSize)
		values := codec.NewDecoder(reader, consulMsgpack.handle)
		for _, want := range entries {
			got := new(wire.DirEntry)
			if e, encoded := readFast(reader, byte(KVS)); encoded != nil {
				*got = e.decoded()
			} else {
				err = values.Decode(got)
			}
			if err != nil || got.Key != want.Key {
				b.Fatalf("decoded %q as %q: %v", want.Key, got.Key, err)
			}
		}
	})
}

func BenchmarkKVFastPathSnapshot(b *testing.B) {
	benchmarkSnapshot(b, encodeConsul, readBufferedKVEntry)
}

func BenchmarkKVFastPathSnapshotFloor(b *testing.B) {
	benchmarkSnapshot(b, consulMsgpack.encode, func(*bufio.Reader, byte) (rawEntry, []byte) { return rawEntry{}, nil })
}
