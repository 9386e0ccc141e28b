package local

import (
	"net/http"
	"runtime"
	"time"

	"github.com/shirou/gopsutil/v4/cpu"
	"github.com/shirou/gopsutil/v4/disk"
	"github.com/shirou/gopsutil/v4/host"
	"github.com/shirou/gopsutil/v4/mem"

	"lictor/agent/httpapi/handler"
)

// Host answers with information about this machine. Errors lists what could not be
// found out.
func (a *API) Host(w http.ResponseWriter, r *handler.Request) error {
	info := struct {
		Memory         *mem.VirtualMemoryStat
		CPU            []cpu.InfoStat
		Host           *host.InfoStat
		Disk           *disk.UsageStat
		CollectionTime int64
		Errors         []string
	}{CollectionTime: time.Now().UnixNano()}
	ctx := r.Context()
	recordError := func(err error) {
		if err != nil {
			info.Errors = append(info.Errors, err.Error())
		}
	}
	var err error
	info.Memory, err = mem.VirtualMemoryWithContext(ctx)
	recordError(err)
	info.CPU, err = cpu.InfoWithContext(ctx)
	recordError(err)
	info.Host, err = host.InfoWithContext(ctx)
	recordError(err)
	root := "/"
	if runtime.GOOS == "windows" {
		root = `C:\`
	}
	info.Disk, err = disk.UsageWithContext(ctx, root)
	recordError(err)
	return r.WriteJSON(w, info)
}
