package localrpc

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"lictor/internal/peercred"
)

// SocketOptions sets the owner and the mode of a unix socket.
type SocketOptions struct {
	User, Group string // names or numbers; "" means the agent's own
	Mode        string // octal; "" means 0600
}

// Owners returns the user and the group that o names. If o is invalid there are none, and Listen creates no socket.
func (o SocketOptions) Owners() (owners peercred.SocketOwners) {
	_, uid, gid, err := o.resolve()
	if err != nil {
		return owners
	}
	if uid >= 0 {
		owners.User = new(uint32(uid))
	}
	if gid >= 0 {
		owners.Group = new(uint32(gid))
	}
	return owners
}

// ErrNotLocal is returned for an address that other machines can reach, if there is no
// auth key.
var ErrNotLocal = errors.New("not a loopback address, and no auth key is set: " +
	"use 127.0.0.1, a unix:// socket, or set rpc_auth_key")

// Listen listens on host:port, tcp://host:port or unix:///path. The caller closes the
// listener. hasAuthKey says that callers must authenticate; without it, only a loopback address
// or a unix socket is allowed.
//
// A unix socket has its owner and mode before it appears at its path. Listen replaces a stale socket, on which no
// process listens, and an empty file. It returns an error for anything else at the path, including a symbolic link.
// Closing the listener removes the socket.
func Listen(ctx context.Context, addr string, hasAuthKey bool, opts SocketOptions) (net.Listener, error) {
	network, address := splitAddr(addr)
	if network == "unix" {
		ln, err := listenUnix(ctx, address, opts)
		if err != nil {
			return nil, fmt.Errorf("listen on %s: %w", addr, err)
		}
		return ln, nil
	}
	tcp, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", addr, err)
	}
	if !hasAuthKey && !tcp.IP.IsLoopback() {
		return nil, fmt.Errorf("listen on %s: %w", addr, ErrNotLocal)
	}
	return new(net.ListenConfig).Listen(ctx, "tcp", tcp.String())
}

// listenUnix creates the socket in a new directory that only this user can enter, sets its owner and mode, and moves it
// to its path. So no process can connect before the owner and mode are set, whatever the umask.
func listenUnix(ctx context.Context, path string, opts SocketOptions) (_ net.Listener, err error) {
	mode, uid, gid, err := opts.resolve()
	if err != nil {
		return nil, err
	}
	if err := removeStaleSocket(ctx, path); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // the socket's own mode says who may connect
		return nil, err
	}
	dir, err := makeShortTempDir(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer func() {
		if rmErr := os.RemoveAll(dir); rmErr != nil && err == nil {
			err = rmErr
		}
	}()
	tmp := filepath.Join(dir, "s")
	inner, err := new(net.ListenConfig).Listen(ctx, "unix", tmp)
	if err != nil {
		return nil, err
	}
	ln := inner.(*net.UnixListener)
	ln.SetUnlinkOnClose(false)
	st, err := installSocket(tmp, path, mode, uid, gid)
	if err != nil {
		ln.Close()
		return nil, err
	}
	return &unixListener{UnixListener: ln, path: path, file: st}, nil
}

// makeShortTempDir is like os.MkdirTemp, with a shorter name: the path of a socket may have only about 100 bytes.
func makeShortTempDir(parent string) (dir string, err error) {
	for range 100 {
		dir = filepath.Join(parent, "."+rand.Text()[:3])
		if err = os.Mkdir(dir, 0o700); !errors.Is(err, fs.ErrExist) {
			break
		}
	}
	return dir, err
}

// setSocketMode sets the mode of a socket. A share may refuse that, which is an error only if more users could connect than mode permits.
func setSocketMode(path string, mode fs.FileMode) error {
	const mayConnect = 0o222
	chmodErr := os.Chmod(path, mode)
	if chmodErr == nil {
		return nil
	}
	info, err := os.Lstat(path)
	if err == nil && info.Mode()&mayConnect&^mode != 0 {
		return fmt.Errorf("%w: use another folder, or accept its mode with unix_sockets.mode = \"%04o\"", chmodErr, info.Mode().Perm())
	}
	return err
}

// installSocket sets the owner and the mode of the socket at tmp, and moves it to path.
func installSocket(tmp, path string, mode fs.FileMode, uid, gid int) (fs.FileInfo, error) {
	if uid >= 0 || gid >= 0 {
		if err := os.Lchown(tmp, uid, gid); err != nil {
			return nil, err
		}
	}
	if err := setSocketMode(tmp, mode); err != nil {
		return nil, err
	}
	if err := os.Rename(tmp, path); err != nil {
		return nil, err
	}
	return os.Lstat(path)
}

func (o SocketOptions) resolve() (mode fs.FileMode, uid, gid int, err error) {
	m, err := strconv.ParseUint(cmp.Or(o.Mode, "600"), 8, 32)
	if err != nil || m > 0o777 {
		return 0, 0, 0, fmt.Errorf("unix_sockets.mode: %q is not an octal mode such as 0600", o.Mode)
	}
	uid, userErr := lookupID("user", o.User)
	gid, groupErr := lookupID("group", o.Group)
	return fs.FileMode(m), uid, gid, cmp.Or(userErr, groupErr)
}

// lookupID returns the numeric ID of a user or group. name may be a name or a number. For "" it returns -1.
func lookupID(kind, name string) (int, error) {
	if name == "" {
		return -1, nil
	}
	if n, err := strconv.ParseUint(name, 10, 31); err == nil {
		return int(n), nil
	}
	var id string
	if kind == "user" {
		u, err := user.Lookup(name)
		if err != nil {
			return 0, fmt.Errorf("unix_sockets.user: %w", err)
		}
		id = u.Uid
	} else {
		g, err := user.LookupGroup(name)
		if err != nil {
			return 0, fmt.Errorf("unix_sockets.group: %w", err)
		}
		id = g.Gid
	}
	n, err := strconv.Atoi(id)
	if err != nil {
		return 0, fmt.Errorf("unix_sockets.%s: %q has no number on this system", kind, name)
	}
	return n, nil
}

// removeStaleSocket removes a stale socket at path, on which no process listens, or an empty file. It returns an error if
// anything else is there.
func removeStaleSocket(ctx context.Context, path string) error {
	st, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case st.Mode()&fs.ModeSymlink != 0:
		return errors.New("there is a symbolic link, which is not followed")
	case st.Mode().IsRegular() && st.Size() == 0: // an init script has prepared it
		return os.Remove(path)
	case st.Mode()&fs.ModeSocket == 0:
		return fmt.Errorf("there is something that is not a socket (%s)", st.Mode().Type())
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, "unix", path)
	switch {
	case err == nil:
		c.Close()
		return errors.New("another process listens there")
	case errors.Is(err, syscall.ECONNREFUSED):
		return os.Remove(path)
	case errors.Is(err, fs.ErrPermission): // an agent that ran as root has left it. The folder decides who may replace it
		return os.Remove(path)
	}
	return fmt.Errorf("cannot tell whether another process listens there: %w", err)
}

// unixListener removes its socket file when it is closed, unless another file has taken
// its place.
type unixListener struct {
	*net.UnixListener
	path string
	file fs.FileInfo
	once sync.Once
}

func (l *unixListener) Addr() net.Addr { return &net.UnixAddr{Name: l.path, Net: "unix"} }

func (l *unixListener) Close() error {
	l.once.Do(func() {
		if st, err := os.Lstat(l.path); err == nil && os.SameFile(st, l.file) {
			os.Remove(l.path) // if this fails, the next start replaces the stale socket
		}
	})
	return l.UnixListener.Close()
}
