// Package awsapi applies the settings of the AWS tools to requests. The EC2 client of the AWS SDK has hundreds of calls, and the linker
// would keep them all. So for EC2, Lictor uses the SDK only to find credentials and endpoints, to sign requests, and to decide when to retry.
package awsapi

import (
	"context"
	"os"

	"lictor/internal/sleep"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
)

// ConfiguredURL returns the URL of a service such as "S3": the one in AWS_ENDPOINT_URL_S3, in AWS_ENDPOINT_URL, or in the same
// settings of Amazon's configuration file, in this order. It returns "" if there is none.
func ConfiguredURL(ctx context.Context, cfg aws.Config, service string) string {
	if ignored, found, err := config.GetIgnoreConfiguredEndpoints(ctx, cfg.ConfigSources); ignored && found && err == nil {
		return ""
	}
	// The general environment variable takes precedence over the URL for this service in the configuration file, which the
	// loop below would find.
	if os.Getenv("AWS_ENDPOINT_URL") != "" && os.Getenv("AWS_ENDPOINT_URL_"+service) == "" {
		return aws.ToString(cfg.BaseEndpoint)
	}
	for _, source := range cfg.ConfigSources {
		s, ok := source.(interface {
			GetServiceBaseEndpoint(ctx context.Context, service string) (string, bool, error)
		})
		if !ok {
			continue
		}
		if url, found, err := s.GetServiceBaseEndpoint(ctx, service); found && err == nil {
			return url
		}
	}
	return aws.ToString(cfg.BaseEndpoint)
}

// Retry calls send, and calls it again after a pause if the service is busy or cannot be reached. It returns the last error.
// The retryer judges an error by its methods HTTPStatusCode, ErrorCode, ConnectionError and RetryableError.
func Retry(ctx context.Context, retryer aws.Retryer, send func() error) error {
	for attempt := 1; ; attempt++ {
		err := send()
		if err == nil || attempt >= retryer.MaxAttempts() || !retryer.IsErrorRetryable(err) {
			return err
		}
		delay, delayErr := retryer.RetryDelay(attempt, err)
		if delayErr != nil {
			return err
		}
		if !sleep.For(ctx, delay) {
			return err
		}
	}
}
