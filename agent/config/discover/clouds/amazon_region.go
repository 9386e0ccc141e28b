package clouds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
)

// amazonRegion returns the region to search: that of the query, of the ECS task, of the EC2 instance, or of Amazon's SDK. The SDK comes
// last, because AWS_REGION may be set for another purpose, such as a bucket for backups.
func amazonRegion(ctx context.Context, inQuery string) (string, error) {
	if inQuery != "" {
		return inQuery, nil
	}
	region, taskErr := regionOfTask(ctx)
	if region != "" {
		return region, nil
	}
	sdk, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return "", fmt.Errorf("find the region: %w", err)
	}
	instance, instanceErr := imds.NewFromConfig(sdk).GetRegion(ctx, nil)
	switch {
	case instanceErr == nil:
		return instance.Region, nil
	case sdk.Region != "":
		return sdk.Region, nil
	}
	return "", fmt.Errorf("this machine does not report its region, so add region=NAME to the query: %w", errors.Join(taskErr, instanceErr))
}

// regionOfTask returns the region of the ECS task that this process belongs to, or "" outside of a task.
func regionOfTask(ctx context.Context) (string, error) {
	metadataURL := os.Getenv("ECS_CONTAINER_METADATA_URI_V4")
	if metadataURL == "" {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // as the SDK does for the metadata of an instance
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, metadataURL+"/task", nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	var task struct{ TaskARN string }
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAmazonBody)).Decode(&task); err != nil {
		return "", fmt.Errorf("read the metadata of the task (%s): %w", resp.Status, err)
	}
	name, err := arn.Parse(task.TaskARN)
	return name.Region, err
}
