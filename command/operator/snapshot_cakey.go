package operator

import (
	"errors"
	"flag"
	"fmt"
	"io"

	"github.com/posener/complete"

	"lictor/agent/server/snapshots/backup"
	"lictor/command/cli"
	"lictor/command/cli/backupfile"
	"lictor/tlsutil"
)

var snapshotCAKeyCommand = &cli.Command{
	Name:    "snapshot ca-key",
	Args:    "FILE",
	Summary: "Extract the cluster CA's private key from an encrypted backup",
	About: "Writes the cluster CA's certificate and private key to a new file, in the format of a server's " +
		"data_dir/authority/ca-key.pem. Only backups from servers with backup.encrypt_to contain the key. The command does " +
		"not need an agent.",
	Example:    "snapshot ca-key -identity=backup-key.txt backup.snap.age",
	Positional: complete.PredictFiles("*"),
	Takes:      cli.OneOperand("Missing FILE argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		var identity string
		backupfile.IdentityFlag(fs, &identity)
		out := cli.DestinationFlag("ca-key.pem")
		fs.Var(&out, "out", "Write the key to this `file`, which must not exist.")
		return func(in *cli.Invocation) int {
			file, err := in.OpenInput(in.Args[0])
			if err != nil {
				return in.Fail("Error opening the backup: %s", err)
			}
			defer file.Close()
			key, err := caKeyIn(file, identity)
			if err != nil {
				return in.Fail("Error reading the backup: %s", err)
			}
			output, err := in.FindResultOutput(string(out))
			if err == nil {
				err = in.SaveNew(output, key, tlsutil.KeyMode)
			}
			if err != nil {
				return in.Fail("Error writing the key: %s", err)
			}
			in.UI.Warn("This is the key that the CA had when the backup was made. After a CA rotation or the eviction of a server, " +
				"the new key can take a minute to reach a backup.")
			return in.Print("==> Saved " + string(out))
		}
	},
}

// caKeyIn returns the certificate and the key of the CA in a backup. identityFile has the private key that decrypts the backup.
func caKeyIn(r io.Reader, identityFile string) ([]byte, error) {
	switch file, err := backupfile.Read(r, identityFile); {
	case err != nil:
		return nil, err
	case !file.Encrypted:
		return nil, errors.New("it is not encrypted, and only backups from servers with backup.encrypt_to contain the CA key")
	case file.CAKey == nil:
		return nil, fmt.Errorf("%w: the leader at the time did not have the key, or ran an older release of Lictor. Try another backup", backup.ErrNoCAKey)
	default:
		return file.CAKey, nil
	}
}
