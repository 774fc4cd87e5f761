"""S3's bucket policies: their language (document.py, conditions.py), and what they decide (decisions.py)."""
