# A secured DTask cluster with three schedulers and two workers. See docs/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: dtask

resources:
  - namespace.yaml
  - services.yaml
  - scheduler.yaml
  - worker.yaml

# Create these two files next to this one. Git ignores them.
secretGenerator:
  - name: dtask-scheduler
    files:
      - cluster.key
      - history.url

# Replace each newName with the repository that you pushed the image to. The placeholders cannot be
# pulled, so that an unrelated public image never receives your cluster key.
images:
  - name: dtask
    newName: registry.invalid/dtask
  - name: dtask-worker
    newName: registry.invalid/dtask-worker
