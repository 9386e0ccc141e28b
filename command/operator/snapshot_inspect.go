package operator

import (
	"bufio"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"github.com/hashicorp/raft"
	"github.com/posener/complete"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/command/cli"
	"lictor/command/cli/backupfile"
	"lictor/internal/memory"
)

// stateFileName is the file name of a snapshot's state in a server's data directory. The file
// meta.json in the same folder describes it.
const stateFileName = "state.bin"

var snapshotInspectCommand = &cli.Command{
	Name:    "snapshot inspect",
	Args:    "FILE",
	Summary: "Show what a snapshot file contains",
	About: "Verifies a snapshot, and prints its metadata and how many records of each type it contains. " +
		"FILE can also be a " + stateFileName + " in a server's data directory.",
	Details:    "The Register type counts nodes, services and checks. FILE can be - for standard input.",
	Example:    "snapshot inspect backup.snap\nsnapshot inspect -kvdetails -kvdepth=3 -kvfilter=vault/ backup.snap",
	Positional: complete.PredictFiles("*"),
	Takes:      cli.OneOperand("Missing FILE argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &inspectOptions{}
		fs.BoolVar(&o.details, "kvdetails", false, "Show how much space the keys of the KV store use, grouped by prefix.")
		fs.IntVar(&o.kv.Depth, "kvdepth", 2, "Group keys by this `number` of leading path segments. Needs -kvdetails.")
		fs.StringVar(&o.kv.Filter, "kvfilter", "", "Count only keys that begin with this `prefix`. Needs -kvdetails.")
		o.format = cli.FormatFlag(fs)
		backupfile.IdentityFlag(fs, &o.identity)
		return o.run
	},
}

type inspectOptions struct {
	details  bool
	kv       archive.KVDetails
	format   *string
	identity string
}

// inspected is the output of -format=json.
type inspected struct {
	Meta        inspectedMeta
	Stats       []archive.Stat
	StatsKV     []archive.Stat `json:",omitempty"`
	TotalSize   int
	TotalSizeKV int
}

type inspectedMeta struct {
	ID          string
	Size        int64
	Index, Term uint64
	Version     raft.SnapshotVersion
}

func (o *inspectOptions) run(in *cli.Invocation) int {
	selectsKeys := in.Given("kvdepth") || in.Given("kvfilter")
	if selectsKeys && !o.details {
		return in.Fail("-kvdepth and -kvfilter need -kvdetails")
	}
	meta, state, closeSnapshot, err := openSnapshot(in, in.Args[0], o.identity)
	if err != nil {
		return in.Fail("Error reading snapshot: %s", err)
	}
	defer closeSnapshot()
	var kv *archive.KVDetails
	if o.details {
		kv = &o.kv
	}
	rep, err := archive.InspectState(state, kv)
	if err != nil {
		return in.Fail("Error extracting snapshot data: %s", err)
	}
	out := &inspected{
		inspectedMeta{meta.ID, meta.Size, meta.Index, meta.Term, meta.Version},
		rep.Stats, rep.StatsKV, rep.TotalSize, rep.TotalSizeKV,
	}
	if *o.format == "pretty" {
		return in.Print(out.text(o.details))
	}
	return in.PrintJSON(out, 3)
}

func (r *inspected) text(details bool) string {
	head := cli.WideTable([][]string{
		{" ID", r.Meta.ID}, {" Size", strconv.FormatInt(r.Meta.Size, 10)}, {" Index", strconv.FormatUint(r.Meta.Index, 10)},
		{" Term", strconv.FormatUint(r.Meta.Term, 10)}, {" Version", strconv.Itoa(int(r.Meta.Version))},
	})
	out := head + "\n\n" + statsText("Type", r.Stats, r.TotalSize)
	if details {
		out += "\n\n" + statsText("Key Name", r.StatsKV, r.TotalSizeKV)
	}
	return out
}

func statsText(title string, stats []archive.Stat, total int) string {
	rule := []string{" ----", "----", "----"}
	rows := [][]string{{" " + title, "Count", "Size"}, rule}
	for _, s := range stats {
		rows = append(rows, []string{" " + s.Name, strconv.Itoa(s.Count), cli.ByteText(s.Sum)})
	}
	return cli.WideTable(append(rows, rule, []string{" Total", "", cli.ByteText(total)}))
}

// openSnapshot opens an archive, or the state in a server's data directory. identity is the file with
// the age private key for an encrypted archive, or "". The caller must call closeSnapshot.
func openSnapshot(in *cli.Invocation, path, identity string) (meta *raft.SnapshotMeta, state io.Reader, closeSnapshot func(), err error) {
	file, err := in.OpenInput(path)
	if err != nil {
		return nil, nil, nil, err
	}
	if filepath.Base(path) == stateFileName {
		meta, err := readMeta(filepath.Join(filepath.Dir(path), "meta.json"))
		if err != nil {
			file.Close()
			return nil, nil, nil, err
		}
		return meta, file, func() { file.Close() }, nil
	}
	defer file.Close()
	plain, err := backupfile.Read(file, identity)
	if err != nil {
		return nil, nil, nil, err
	}
	a, err := archive.Open(plain.Archive, "", archive.AnySize)
	if errors.Is(err, gzip.ErrHeader) {
		return nil, nil, nil, fmt.Errorf("%s is not a snapshot: %w", path, err)
	}
	if err != nil {
		return nil, nil, nil, err
	}
	// A small archive can unpack to one record that is larger than the memory.
	return &a.Meta, memory.Reader(a.State(), memory.NewMeter().Check), func() { a.Close() }, nil
}

func readMeta(path string) (*raft.SnapshotMeta, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	meta := &raft.SnapshotMeta{}
	if err := json.NewDecoder(io.LimitReader(file, 1<<20)).Decode(meta); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return meta, nil
}

var snapshotDecodeCommand = &cli.Command{
	Name:    "snapshot decode",
	Args:    "FILE",
	Summary: "Print a snapshot file as JSON",
	About: "Verifies a snapshot and prints it as JSON, one line per record, with the record's type and data. The first line " +
		"describes the snapshot itself. The output contains every value of the KV store.",
	Details:    "FILE can be a state.bin in a server's data directory, or - for standard input.",
	Example:    "snapshot decode backup.snap | jq 'select(.Type == \"KVS\") | .Data.Key'",
	Positional: complete.PredictFiles("*"),
	Takes:      cli.OneOperand("Missing FILE argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		var identity string
		backupfile.IdentityFlag(fs, &identity)
		return func(in *cli.Invocation) int {
			meta, state, closeSnapshot, err := openSnapshot(in, in.Args[0], identity)
			if err != nil {
				return in.Fail("Error reading snapshot: %s", err)
			}
			defer closeSnapshot()
			out := bufio.NewWriter(in.Env.Stdout)
			lines := json.NewEncoder(out)
			writeLine := func(name string, data any) error {
				if err := in.Ctx.Err(); err != nil {
					return err
				}
				return lines.Encode(struct {
					Data any
					Type string
				}{data, name})
			}
			err = writeLine("SnapshotHeader", meta)
			if err == nil {
				err = fsm.Inspect(state, func(r fsm.Record) error { return writeLine(r.Type, r.Data()) })
			}
			if err = errors.Join(err, out.Flush()); err != nil {
				return in.Fail("Error decoding snapshot: %s", err)
			}
			return 0
		}
	},
}
