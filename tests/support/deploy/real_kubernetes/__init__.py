"""A real Kubernetes with one node, on a Debian in private namespaces with no route out. Needs root.

    with real_kubernetes() as machine:
        machine.run("kubectl get nodes")

The shell has helm, helm3, kubectl, raftkv, redis-cli, openssl, curl and jq, and starts in a copy of
the working tree. Its `AWS_` variables lead to an S3 server with the bucket `backups`, which pods
reach too. `images.sh` lists the images.

These differ from a production cluster:

* Network policies, and limits on processors, memory and volumes, are not enforced.
* Debian with conda-forge's Python stands in for the base images, and raftkv is not compiled.
"""

from tests.support.deploy.real_kubernetes.machine import Machine, real_kubernetes, why_impossible

__all__ = ["Machine", "real_kubernetes", "why_impossible"]
